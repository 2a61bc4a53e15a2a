// Package handover passes listening sockets from a node's process to its successor, so that clients wait in
// the kernel's queues during an upgrade instead of being refused.
//
//	old node ── [Fetch] ── ovnd upgrade ── [Inherit] ── new node
//
// Both steps use one Unix socket in the runtime directory. The process that listens on it sends one byte with each socket,
// and a last byte without a socket. No socket is inherited through exec, so it does not matter who starts the new node,
// and no socket leaks into a task. Earlier versions lack the Unix socket, and hand nothing over.
//
// The receiver first sends a byte that asks for dual-stack sockets too. A node up to 0.10 does not send this byte. Such a
// node opens one socket for each address family, which would fail if it had inherited a dual-stack socket.
//
// The sender's last byte is resetsItself. Up to 0.11 it is 0.
package handover

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/host/localsock"
	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/proxy/serving"
)

const (
	socketName = "ports.sock"
	// transferTimeout limits one transfer, at both ends.
	transferTimeout = 5 * time.Second
	// requestTimeout is how long the sender waits for the receiver's first byte.
	requestTimeout = 2 * time.Second
	// resetsItself says that the sender's connections end with a reset if it is killed.
	resetsItself = 1
)

// Sockets are copies of a node's listening sockets.
type Sockets struct {
	files []*os.File
	owner net.Conn // nil: the directory had no listener
	last  byte     // of the transfer
}

// Fetch gets the sockets of the node that has the runtime directory dir. That node accepts no clients until Close is
// called. Fetch gives it a moment to answer the clients that it has already accepted. After an error the result has the
// sockets that have arrived. The caller must kill the node, whose connections then end with a reset, and call Close.
func Fetch(ctx context.Context, dir string) (*Sockets, error) {
	s, err := fetch(ctx, dir)
	if s.owner != nil && s.last != resetsItself {
		if err := makeAbortive(s.owner); err != nil {
			slog.Warn("the old version ends its connections without a reset, so an interrupted download may look complete to its client", "error", err)
		}
	}
	return s, err
}

func fetch(ctx context.Context, dir string) (*Sockets, error) {
	s := new(Sockets)
	conn, err := localsock.Dial(ctx, filepath.Join(dir, socketName))
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ECONNREFUSED) {
		return s, nil
	}
	if err == nil {
		s.owner = conn
		err = s.receive(conn.(*net.UnixConn))
	}
	if err != nil {
		return s, fmt.Errorf("take the listening sockets over: %w", err)
	}
	return s, nil
}

func (s *Sockets) receive(conn *net.UnixConn) error {
	_ = conn.SetDeadline(time.Now().Add(transferTimeout)) // if this fails, the read fails too
	_, _ = conn.Write([]byte{0})                          // an earlier version may have finished already
	data, oob := make([]byte, 1), make([]byte, unix.CmsgSpace(4))
	for {
		_, n, flags, _, err := conn.ReadMsgUnix(data, oob) // descriptors are close-on-exec
		switch {
		case err != nil:
			return err
		case flags&unix.MSG_CTRUNC != 0:
			return syscall.EMFILE
		case n == 0:
			s.last = data[0]
			return nil
		}
		messages, err := unix.ParseSocketControlMessage(oob[:n])
		if err != nil {
			return err
		}
		fds, err := unix.ParseUnixRights(&messages[0])
		if err != nil {
			return err
		}
		for _, fd := range fds {
			s.files = append(s.files, os.NewFile(uintptr(fd), "listening socket"))
		}
	}
}

// Offer lets the next node in dir inherit the sockets, until stop is called. No node may run there now.
func (s *Sockets) Offer(dir string) (stop func(), err error) {
	if len(s.files) == 0 {
		return func() {}, nil
	}
	return serve(dir, func(conn *net.UnixConn) {
		send := sender(conn)
		for _, f := range s.files {
			send(f)
		}
		finish(conn)
	})
}

// Close closes the copies. A node that still runs accepts clients again.
func (s *Sockets) Close() {
	for _, f := range s.files {
		_ = f.Close()
	}
	if s.owner != nil {
		_ = s.owner.Close()
	}
}

// serve listens in dir, in place of an earlier owner, and calls handle for one client at a time until stop
// is called. The modes of the directory and of the socket admit only this user.
func serve(dir string, handle func(*net.UnixConn)) (stop func(), err error) {
	listener, err := localsock.Listen(filepath.Join(dir, socketName))
	if err != nil {
		return nil, fmt.Errorf("socket for the handover of ports: %w", err)
	}
	ln := listener.(*net.UnixListener)
	ln.SetUnlinkOnClose(false) // the path may be the successor's by then
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for {
			conn, err := serving.Accept(ctx, budget.API, ln.AcceptUnix, nil)
			if err != nil {
				return
			}
			keep := context.AfterFunc(ctx, func() { _ = conn.Close() })
			_ = conn.SetWriteDeadline(time.Now().Add(transferTimeout)) // if this fails, the writes fail too
			handle(conn)
			keep()
			_ = conn.Close()
		}
	}()
	return func() {
		cancel()
		_ = ln.Close()
		<-ended
	}, nil
}

// sender returns a function that sends a socket, unless the socket is closed or of no use to the receiver. The function
// reports no error, because the receiver notices a broken connection.
func sender(conn *net.UnixConn) func(syscall.Conn) {
	takesDualStack := sync.OnceValue(func() bool {
		_ = conn.SetReadDeadline(time.Now().Add(requestTimeout)) // if this fails, the read fails too
		n, _ := conn.Read(make([]byte, 1))
		return n == 1
	})
	return func(socket syscall.Conn) {
		_ = control(socket, func(fd int) {
			if only, err := unix.GetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_V6ONLY); err != nil || only == 1 || takesDualStack() {
				_, _, _ = conn.WriteMsgUnix([]byte{0}, unix.UnixRights(fd), nil)
			}
		})
	}
}

// finish ends a transfer.
func finish(conn *net.UnixConn) { _, _ = conn.Write([]byte{resetsItself}) }

// control calls f with the descriptor of a socket. It returns an error if the socket is closed.
func control(socket syscall.Conn, f func(fd int)) error {
	raw, err := socket.SyscallConn()
	if err != nil {
		return err
	}
	return raw.Control(func(fd uintptr) { f(int(fd)) })
}
