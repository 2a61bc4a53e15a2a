package volumecopy

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/cluster/channel"
	"github.com/ovnd/ovnd/internal/image/containerfs"
)

// socketBuffer is the size of the buffers between a child and its peer, in bytes.
const socketBuffer = 512 << 10

// socketPair returns two connected sockets.
func socketPair() (a, b *os.File, err error) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, os.NewSyscallError("socketpair", err)
	}
	for _, fd := range fds {
		_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUF, socketBuffer) // only for speed
	}
	return os.NewFile(uintptr(fds[0]), "socket"), os.NewFile(uintptr(fds[1]), "socket"), nil
}

// asStream takes over one of socketPair's sockets.
func asStream(socket *os.File) (channel.Stream, error) {
	defer socket.Close()
	conn, err := net.FileConn(socket)
	if err != nil {
		return nil, err
	}
	return conn.(*net.UnixConn), nil
}

func streamPair() (a, b channel.Stream, err error) {
	first, second, err := socketPair()
	if err != nil {
		return nil, nil, err
	}
	if a, err = asStream(first); err != nil {
		return nil, nil, errors.Join(err, second.Close())
	}
	if b, err = asStream(second); err != nil {
		return nil, nil, errors.Join(err, a.Close())
	}
	return a, b, nil
}

// withSocket calls use with a directory, and with a socket for a child that leads to conn. After a success it waits
// until the other end has finished too, so that no data is lost. It closes conn.
func withSocket(ctx context.Context, conn channel.Stream, dir string, use func(*containerfs.Root, *os.File) error) error {
	defer conn.Close() //nolint:errcheck // the other end reports what it has missed
	childEnd, ownEnd, err := socketPair()
	if err != nil {
		return err
	}
	defer childEnd.Close()
	own, err := asStream(ownEnd)
	if err != nil {
		return err
	}
	disconnect := func() { _, _ = conn.Close(), own.Close() }
	defer disconnect()
	defer context.AfterFunc(ctx, disconnect)()
	var relays sync.WaitGroup
	relays.Go(func() { relay(conn, own, disconnect) })
	relays.Go(func() { relay(own, conn, disconnect) })
	if err = withRoot(dir, func(root *containerfs.Root) error { return use(root, childEnd) }); err != nil {
		disconnect()
	}
	childEnd.Close()
	relays.Wait()
	return err
}

// relay copies one direction, and passes its end on.
func relay(to, from channel.Stream, disconnect func()) {
	_, err := io.CopyBuffer(struct{ io.Writer }{to}, struct{ io.Reader }{from}, make([]byte, socketBuffer))
	if err != nil || to.CloseWrite() != nil {
		disconnect()
	}
}
