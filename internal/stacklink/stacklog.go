package stacklink

import (
	"sync"

	"gvisor.dev/gvisor/pkg/log"
)

// SilenceLog turns off gVisor's logger, which would log single packets to standard error. The logger belongs to the whole
// process, so libraries such as ovnet must not call SilenceLog.
func SilenceLog() { silenceLog() }

var silenceLog = sync.OnceFunc(func() {
	log.SetTarget(&log.MultiEmitter{})
	log.SetLevel(log.Warning)
})
