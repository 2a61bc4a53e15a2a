package sandbox

import (
	"errors"
	"log/slog"
	"net/netip"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
	"github.com/ovnd/ovnd/internal/sandbox/sockets"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// TestSessionOutlivesLostDescriptors: the kernel drops the descriptors of a message if the receiver is at its
// limit (MSG_CTRUNC). The session goes on. It also gets the errno of a process that did not start.
func TestSessionOutlivesLostDescriptors(t *testing.T) {
	conn, theirs, err := protocol.ControlPair()
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	fd, _ := unix.Dup(int(theirs.Fd()))
	_ = theirs.Close()
	shim, err := protocol.InheritedConn(fd, "shim")
	if err != nil {
		t.Fatal(err)
	}
	defer shim.Close()
	s := newSession(conn, slog.New(slog.DiscardHandler))
	s.sockets = sockets.NewPool(func() error { return shim.Send(protocol.ShimMessage{Kind: protocol.EventSockets}, 0, 0) }, nil)
	p, _ := s.addProcess()

	var limit unix.Rlimit
	if err := errors.Join(unix.Getrlimit(unix.RLIMIT_NOFILE, &limit), unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Max: limit.Max})); err != nil {
		t.Fatal(err)
	}
	defer unix.Setrlimit(unix.RLIMIT_NOFILE, &limit)
	go s.listen()
	if _, err := s.Socket(t.Context(), netip.MustParseAddrPort("192.0.2.1:0")); errors.Is(err, ErrDetached) || err == nil {
		t.Errorf("socket: %v", err)
	}
	err = errors.Join(shim.Send(protocol.ShimMessage{Kind: protocol.EventStarted, Time: time.Now()}, 0), shim.Send(protocol.ExecFailed(p.id, unix.EAGAIN)))
	if err != nil {
		t.Fatal(err)
	}
	select {
	case <-p.ended:
	case <-s.Done():
		t.Fatal("the session has ended")
	}
	if _, err := p.start(); !errors.Is(err, unix.EAGAIN) || !wakeup.Closed(s.Started()) {
		t.Errorf("the process failed with %v; started: %v", err, wakeup.Closed(s.Started()))
	}
}
