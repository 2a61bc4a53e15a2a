package lazyread

import "syscall"

// useSocket does nothing: Windows needs the buffer when a read begins.
func (*Reader) useSocket(syscall.Conn) {}
