package bench

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/sandbox/sockets"
	"github.com/ovnd/ovnd/netstack"
)

// handSockets provides sockets of a host's namespace, like the init process of a
// sandbox does. To stop it, the caller closes the returned end.
func handSockets(h *lab.Host) (*os.File, error) {
	if err := h.Do(func() error { return sockets.Prepare("/proc/sys") }); err != nil {
		return nil, fmt.Errorf("sockets of %s: %w", h.Name(), err)
	}
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, os.NewSyscallError("socketpair", err)
	}
	go func() {
		defer func() { _ = unix.Close(ends[0]) }()
		for request := make([]byte, 1); ; {
			if n, err := unix.Read(ends[0], request); err != nil || n == 0 {
				return
			}
			var fds []int
			_ = h.Do(func() error { fds = sockets.Open(); return nil }) // without sockets the other end reports an error
			err := unix.Sendmsg(ends[0], request, unix.UnixRights(fds...), nil, 0)
			for _, fd := range fds {
				_ = unix.Close(fd)
			}
			if err != nil {
				return
			}
		}
	}()
	return os.NewFile(uintptr(ends[1]), "sockets of "+h.Name()), nil
}

// receiveSockets returns a pool with the sockets that handSockets sends through f. It
// closes f.
func receiveSockets(f *os.File) (*sockets.Pool, error) {
	defer f.Close()
	c, err := net.FileConn(f)
	if err != nil {
		return nil, err
	}
	conn := c.(*net.UnixConn)
	pool := sockets.NewPool(func() error {
		_, err := conn.Write([]byte{0})
		return err
	}, nil)
	go func() {
		oob := make([]byte, unix.CmsgSpace(4*sockets.Batch))
		for {
			_, n, _, _, err := conn.ReadMsgUnix(make([]byte, 1), oob)
			if err != nil {
				pool.Fail(err)
				return
			}
			var fds []int
			if messages, err := unix.ParseSocketControlMessage(oob[:n]); err == nil && len(messages) == 1 {
				fds, _ = unix.ParseUnixRights(&messages[0])
			}
			if err := pool.Add(fds); err != nil {
				fmt.Fprintln(os.Stderr, "bench:", err)
			}
		}
	}()
	return pool, nil
}

// localTo returns a function that connects to the servers of one endpoint with sockets
// from pool.
func localTo(endpoint netip.Addr, pool *sockets.Pool) netstack.LocalSockets {
	return func(ctx context.Context, from, to netip.AddrPort) (netstack.LocalSocket, bool) {
		if to.Addr() != endpoint {
			return netstack.LocalSocket{}, false
		}
		fd, err := pool.Take(ctx, from)
		return netstack.LocalSocket{FD: fd, To: to, Carried: func(_, _ netstack.Carried) {}}, err == nil
	}
}
