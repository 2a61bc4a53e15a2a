//go:build unix

package budget

import (
	"errors"
	"os"
	"syscall"
)

// useSocket makes r read from the descriptor of a non-blocking socket.
func (r *LazyReader) useSocket(c syscall.Conn) {
	if raw, err := c.SyscallConn(); err == nil {
		r.socket, r.try = raw, r.readNow // once, because each method value allocates
	}
}

// readNow returns false, and keeps no buffer, if there is nothing to read yet.
func (r *LazyReader) readNow(fd uintptr) (done bool) {
	r.buf = r.buffers.Get().(*[]byte)
	n, err := syscall.Read(int(fd), *r.buf)
	for errors.Is(err, syscall.EINTR) {
		n, err = syscall.Read(int(fd), *r.buf)
	}
	if errors.Is(err, syscall.EAGAIN) {
		r.Release()
		return false
	}
	r.n, r.err = n, os.NewSyscallError("read", err)
	return true
}
