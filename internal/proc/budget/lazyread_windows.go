package budget

import "syscall"

// useSocket does nothing: Windows needs the buffer when a read begins.
func (*LazyReader) useSocket(syscall.Conn) {}
