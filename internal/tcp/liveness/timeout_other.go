//go:build !linux

package liveness

import (
	"errors"
	"time"
)

// Only guests run on other systems, and their pings notice a dead link.
func setUserTimeout(uintptr, time.Duration) error { return errors.ErrUnsupported }
