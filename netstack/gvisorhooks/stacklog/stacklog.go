// Package stacklog controls gVisor's logger. That belongs to the whole process, so ovnet must not import this package.
package stacklog

import (
	"sync"

	"gvisor.dev/gvisor/pkg/log"
)

// Silence turns off gVisor's logger, which is global and would log single packets to standard error.
func Silence() { silence() }

var silence = sync.OnceFunc(func() {
	log.SetTarget(&log.MultiEmitter{})
	log.SetLevel(log.Warning)
})
