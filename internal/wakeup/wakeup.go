// Package wakeup wakes goroutines: by signals on channels, which never block, and by timers that fire together.
package wakeup

// Signal wakes the receiver of c, which must have a buffer of one element. Several pending signals count as one.
func Signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// Closed reports whether c is closed. Nothing may be sent on c.
func Closed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
