// Package handover passes listening sockets from a node's process to its successor, so that clients wait in
// the kernel's queues during an upgrade instead of being refused.
//
//	old node ── [Fetch] ── ovnd upgrade ── [Inherit] ── new node
//
// Both steps use one Unix socket in the runtime directory. The process that listens on it sends one byte with each socket,
// and a last byte without a socket. No socket is inherited through exec, so it does not matter who starts the new node,
// and no socket leaks into a task.
//
// The receiver first sends one byte. Only 0.12 waits for that byte, and tests the value of the last one.
package handover

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/host/localsock"
	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/tcp/serving"
)

const (
	socketName = "ports.sock"
	// transferTimeout limits one transfer, at both ends.
	transferTimeout = 5 * time.Second
	// resetsItself says that the sender's connections end with a reset if it is killed.
	resetsItself = 1
)

// Sockets are copies of a node's listening sockets.
type Sockets struct {
	files []*os.File
	owner net.Conn // nil: the directory had no listener
}

// Fetch gets the sockets of the node that has the runtime directory dir. That node accepts no clients until Close is
// called. Fetch gives it a moment to answer the clients that it has already accepted. After an error the result has the
// sockets that have arrived. The caller must kill the node, whose connections then end with a reset, and call Close.
func Fetch(ctx context.Context, dir string) (*Sockets, error) {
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
	_, _ = conn.Write([]byte{0})                          // the sender may have finished already
	data, oob := make([]byte, 1), make([]byte, unix.CmsgSpace(4))
	for {
		_, n, flags, _, err := conn.ReadMsgUnix(data, oob) // descriptors are close-on-exec
		switch {
		case err != nil:
			return err
		case flags&unix.MSG_CTRUNC != 0:
			return syscall.EMFILE
		case n == 0:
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
		for _, f := range s.files {
			send(conn, f)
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

// send sends a socket, unless it is closed. It reports no error, because the receiver notices a broken connection.
func send(conn *net.UnixConn, socket syscall.Conn) {
	_ = control(socket, func(fd int) { _, _, _ = conn.WriteMsgUnix([]byte{0}, unix.UnixRights(fd), nil) })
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
