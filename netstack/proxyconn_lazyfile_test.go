package netstack

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// lazyPair returns a socket that is not in the poller, and its peer.
func lazyPair(t *testing.T) (*hostSocket, net.Conn) {
	t.Helper()
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	s, peer := &hostSocket{raw: lazyFile{fd: ends[0]}}, &hostSocket{raw: lazyFile{fd: ends[1]}}
	t.Cleanup(func() { _, _ = s.Close(), peer.Close() })
	_ = peer.SetDeadline(time.Now().Add(testTimeout))
	return s, peer
}

func (f *lazyFile) isPolled() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.file != nil
}

// readByte is a function for [lazyFile.Read].
func readByte(fd uintptr) (done bool) {
	_, err := unix.Read(int(fd), make([]byte, 1))
	return !errors.Is(err, unix.EAGAIN)
}

// TestLazyFileWaits: a descriptor joins the poller with the first call that has to wait.
// Data, a deadline and Close each end the wait.
func TestLazyFileWaits(t *testing.T) {
	for name, test := range map[string]struct {
		end   func(s *hostSocket, peer net.Conn)
		fails bool
	}{
		"data":     {func(_ *hostSocket, peer net.Conn) { _, _ = peer.Write([]byte{2}) }, false},
		"deadline": {func(s *hostSocket, _ net.Conn) { _ = s.SetReadDeadline(time.Now()) }, true},
		"close":    {func(s *hostSocket, _ net.Conn) { _ = s.Close() }, true},
	} {
		s, peer := lazyPair(t)
		_, _ = peer.Write([]byte{1})
		if err := s.raw.Read(readByte); err != nil || s.raw.isPolled() {
			t.Fatalf("%s: reading waiting data: error %v, in the poller: %t", name, err, s.raw.isPolled())
		}
		result := make(chan error)
		go func() { result <- s.raw.Read(readByte) }()
		eventually.Within(testTimeout).True(t, "the descriptor is in the poller", s.raw.isPolled)
		test.end(s, peer)
		if err := <-result; (err != nil) != test.fails {
			t.Errorf("%s: Read returned %v", name, err)
		}
	}
}

// TestLazyFileClosesAfterUse: a running call keeps its descriptor, whose number another
// connection could get otherwise.
func TestLazyFileClosesAfterUse(t *testing.T) {
	for _, polled := range []bool{false, true} {
		s, peer := lazyPair(t)
		err := s.raw.Write(func(fd uintptr) bool {
			if polled {
				_ = s.SetWriteDeadline(time.Time{})
			}
			_ = s.Close()
			_, _ = unix.Write(int(fd), []byte("x"))
			return false
		})
		if !errors.Is(err, os.ErrClosed) {
			t.Errorf("polled %t: Write returned %v, want %v", polled, err, os.ErrClosed)
		}
		if got, err := io.ReadAll(peer); string(got) != "x" || err != nil {
			t.Errorf("polled %t: the peer read %q and %v, want the byte and the end", polled, got, err)
		}
		if err := s.raw.Control(func(uintptr) { t.Error("Control used a closed descriptor") }); err == nil {
			t.Error("Control succeeded after Close")
		}
	}
}

// TestLazyFileClosesInsideCall: the last user of a closed descriptor may be a Control inside a Read or
// Write, as when a copy asks for the size of the socket's buffer. It must not wait for that call.
func TestLazyFileClosesInsideCall(t *testing.T) {
	for name, call := range map[string]func(*lazyFile, func(uintptr) bool) error{"Read": (*lazyFile).Read, "Write": (*lazyFile).Write} {
		s, peer := lazyPair(t)
		_ = s.SetDeadline(time.Time{}) // joins the poller
		result := make(chan error, 1)
		go func() {
			result <- call(&s.raw, func(uintptr) bool {
				_ = s.raw.Control(func(uintptr) { _ = s.Close() })
				return false
			})
		}()
		if _, err := io.ReadAll(peer); err != nil {
			t.Fatalf("%s: the peer saw no end: %v", name, err)
		}
		if err := <-result; err == nil {
			t.Errorf("%s succeeded on a closed descriptor", name)
		}
	}
}

func TestHostSocketIsConn(t *testing.T) {
	for _, at := range []string{"127.0.0.1:0", "[::1]:0"} {
		l := must(net.Listen("tcp", at))
		defer l.Close()
		s, _ := dialHost(nil, netip.MustParseAddrPort(l.Addr().String()))
		prints(t, "handshake", "<nil>", s.wait(t.Context(), testTimeout))
		far := must(l.Accept())
		defer far.Close()
		prints(t, "addresses", fmt.Sprint(far.RemoteAddr(), far.LocalAddr()), s.LocalAddr(), s.RemoteAddr())
		s.Close()
		for _, err := range []error{second(s.Read(nil)), second(s.Write(nil)), s.CloseWrite(), s.SetDeadline(time.Time{})} {
			wantError(t, err, "closed")
		}
	}
}
