//go:build !linux

package drops

import "syscall"

// WatchSocket does nothing: only Linux tells how many packets it has dropped at a socket.
func (*Counters) WatchSocket(Reason, syscall.Conn) (stop func()) { return func() {} }
