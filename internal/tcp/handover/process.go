package handover

import (
	"cmp"
	"context"
	"errors"
	"io"
	"maps"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/udp/datagram"
)

const (
	// lastAnswers is how long a node that has stopped accepting may go on answering its clients, before
	// Fetch returns and the node is killed.
	lastAnswers = 250 * time.Millisecond
	// maxPause is how long a node stops accepting after a handover, in case it is not killed after all.
	maxPause = 30 * time.Second
	// claimTime is how long inherited sockets wait for their ports to be published again.
	claimTime = 10 * time.Second
)

// An address identifies a socket.
type address struct {
	udp bool
	at  netip.AddrPort
}

// A socket is a [net.TCPListener] or a [datagram.Socket].
type socket interface {
	syscall.Conn
	SetDeadline(time.Time) error
}

// A table has the sockets of a process.
type table struct {
	mu        sync.Mutex
	inherited map[address]*os.File // not claimed yet
	open      map[address]socket   // including some that were closed
	pruneAt   int                  // size of open at which the closed sockets are removed
	until     time.Time            // see Resuming
}

var own = table{inherited: make(map[address]*os.File), open: make(map[address]socket)}

// Inherit takes the sockets that `ovnd upgrade` offers in dir, for ListenTCP and ListenUDP. The caller must
// hold the directory's lock, and call release in the end.
func Inherit(ctx context.Context, dir string) (release func(), err error) {
	s, err := Fetch(ctx, dir)
	if s.owner != nil {
		_ = s.owner.Close()
	}
	own.mu.Lock()
	defer own.mu.Unlock()
	for _, f := range s.files {
		a := addressOf(f)
		_ = own.inherited[a].Close() // Close of a nil file only returns an error
		own.inherited[a] = f
	}
	if len(s.files) > 0 {
		own.until = time.Now().Add(claimTime)
	}
	return own.closeInherited, err
}

func addressOf(f *os.File) (a address) {
	_ = control(f, func(fd int) {
		kind, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_TYPE)
		a.udp = kind == unix.SOCK_DGRAM
		switch name, _ := unix.Getsockname(fd); name := name.(type) {
		case *unix.SockaddrInet4:
			a.at = netip.AddrPortFrom(netip.AddrFrom4(name.Addr), uint16(name.Port))
		case *unix.SockaddrInet6:
			a.at = netip.AddrPortFrom(netip.AddrFrom16(name.Addr), uint16(name.Port))
		}
	})
	return a // the zero address matches no port, so its socket stays unclaimed
}

// Resuming reports whether the process has inherited sockets within the last few seconds. During that time, clients of
// these sockets should wait if the node has not rediscovered their server yet.
func Resuming() bool {
	own.mu.Lock()
	defer own.mu.Unlock()
	return time.Now().Before(own.until)
}

// Serve hands the sockets of this process to callers of Fetch, until stop is called. Call it when the node
// runs: ten seconds later it closes the unclaimed inherited sockets.
func Serve(dir string) (stop func(), err error) {
	unclaimed := time.AfterFunc(claimTime, own.closeInherited)
	stopServing, err := serve(dir, own.handOver)
	if err != nil {
		return func() {}, err
	}
	return func() {
		unclaimed.Stop()
		stopServing()
		_ = os.Remove(filepath.Join(dir, socketName)) // a stale one does no harm
	}, nil
}

// ListenTCP returns the inherited listener for an address, or else opens one with lc. Either is handed to
// the next process, unless it is closed by then. Connections of an inherited listener have Go's default keepalives.
func ListenTCP(lc net.ListenConfig, network string, at netip.AddrPort) (*net.TCPListener, error) {
	return listen[*net.TCPListener](address{at: at}, func(inherited *os.File) (net.Listener, error) {
		if inherited == nil {
			return lc.Listen(context.Background(), network, at.String())
		}
		return net.FileListener(inherited)
	})
}

// ListenUDP is ListenTCP for UDP, with the parameters of [datagram.Listen]. An inherited socket keeps its own
// choice of dualStack. While the socket is handed over, it is not read.
func ListenUDP(at netip.AddrPort, dualStack bool) (*datagram.Socket, error) {
	return listen[*datagram.Socket](address{udp: true, at: at}, func(inherited *os.File) (s *datagram.Socket, err error) {
		if inherited == nil {
			return datagram.Listen(at, dualStack)
		}
		closed := control(inherited, func(fd int) { s, err = datagram.Inherit(fd, at.Addr().Is6()) })
		return s, cmp.Or(closed, err)
	})
}

// listen calls open with the inherited socket of an address, or with nil, and records the result.
func listen[S socket, Opened any](a address, open func(inherited *os.File) (Opened, error)) (none S, err error) {
	own.mu.Lock()
	defer own.mu.Unlock()
	inherited := own.inherited[a]
	delete(own.inherited, a)
	defer inherited.Close() // open makes a copy
	opened, err := open(inherited)
	if errors.Is(err, syscall.EADDRINUSE) && own.closePortLocked(a) {
		opened, err = open(nil)
	}
	if err != nil {
		return none, err
	}
	s := any(opened).(S)
	if a.at.Port() != 0 {
		own.addLocked(a, s)
	}
	return s, nil
}

// closePortLocked closes an inherited socket that listens on the same port on all addresses, because that socket would
// make the new bind fail. It reports whether there was such a socket.
func (t *table) closePortLocked(a address) (found bool) {
	for _, every := range []netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()} {
		other := address{a.udp, netip.AddrPortFrom(every, a.at.Port())}
		f, ok := t.inherited[other]
		if ok && (every.Is4() == a.at.Addr().Is4() || a.udp && every.Is6()) { // a UDP socket may be dual-stack
			_ = f.Close()
			delete(t.inherited, other)
			found = true
		}
	}
	return found
}

func (t *table) addLocked(a address, s socket) {
	if len(t.open) >= t.pruneAt {
		maps.DeleteFunc(t.open, func(_ address, s socket) bool { return control(s, func(int) {}) != nil })
		t.pruneAt = 2 * len(t.open)
	}
	t.open[a] = s
}

func (t *table) closeInherited() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, f := range t.inherited {
		_ = f.Close()
	}
	clear(t.inherited)
}

// handOver sends all sockets, and keeps this process from reading them as long as the connection lasts.
func (t *table) handOver(conn *net.UnixConn) {
	t.mu.Lock()
	open, unclaimed := slices.Collect(maps.Values(t.open)), slices.Collect(maps.Values(t.inherited))
	t.mu.Unlock()
	for _, f := range unclaimed {
		send(conn, f)
	}
	for _, s := range open {
		_ = s.SetDeadline(time.Unix(1, 0)) // it fails if s is closed; UDP can still send its last answers
		defer s.SetDeadline(time.Time{})   //nolint:errcheck // likewise
		send(conn, s)
	}
	if len(open) > 0 {
		time.Sleep(lastAnswers)
	}
	finish(conn)
	_ = conn.SetReadDeadline(time.Now().Add(maxPause))
	_, _ = io.Copy(io.Discard, conn)
}
