//go:build unix

package splice

import (
	"errors"
	"io"
	"net"
	"syscall"
)

// socketReader returns a reader that borrows a buffer only when there is data, or nil if c is no TCP
// socket of the kernel.
func socketReader(c net.Conn) reader {
	socket, ok := c.(interface {
		lingerer
		syscall.Conn
	})
	if !ok {
		return nil
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return nil
	}
	return func() (buf *buffer, n int, err error) {
		waitErr := raw.Read(func(fd uintptr) (done bool) {
			buf, n, err = readNow(int(fd))
			return !errors.Is(err, syscall.EAGAIN)
		})
		if waitErr != nil {
			return nil, 0, waitErr
		}
		return buf, n, err
	}
}

// readNow reads from a socket that does not block.
func readNow(fd int) (*buffer, int, error) {
	buf := buffers.Get().(*buffer)
	n, err := syscall.Read(fd, buf[:])
	for errors.Is(err, syscall.EINTR) {
		n, err = syscall.Read(fd, buf[:])
	}
	if n > 0 {
		return buf, n, nil
	}
	buffers.Put(buf)
	if err == nil {
		err = io.EOF
	}
	return nil, 0, err
}
