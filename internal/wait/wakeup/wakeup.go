// Package wakeup wakes goroutines: by signals on channels, which never block, and by timers that fire together.
package wakeup

// Signal wakes the receiver of c, which has room for one element. Signals that are not received yet
// count as one.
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
