package wire

import (
	"encoding/binary"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/netutil/drops"
)

const (
	// socketBuffer is the size of the kernel's buffers, if its limits allow that.
	socketBuffer = 2 << 20
	// readErrorPause keeps a lasting error from using a whole CPU.
	readErrorPause = time.Millisecond
)

// A Socket carries the datagrams of links: a manager's those of all its guests, a guest's those of one
// link. One goroutine at a time receives.
type Socket struct {
	udp      udpSocket
	counters *Counters
	unwatch  func() // ends the counting of the kernel's drops

	mu    sync.RWMutex
	paths map[uint32]*path // by index
}

// A Poller calls read while a socket has datagrams: *dataplane.Switch, which documents the method.
type Poller interface {
	Poll(fd int, read func() (bytes int, more bool)) (stop func(), err error)
}

// NewSocket starts to receive on conn. It owns conn, also if it fails. A guest's conn is connected to
// the manager. counters gets the datagrams of no link.
func NewSocket(conn *net.UDPConn, counters *Counters) (*Socket, error) {
	s := &Socket{counters: counters, paths: make(map[uint32]*path)}
	_ = conn.SetReadBuffer(socketBuffer) // the default works too
	_ = conn.SetWriteBuffer(socketBuffer)
	if err := s.udp.open(conn, s); err != nil {
		return nil, err
	}
	s.unwatch = counters.sockets.Watch(drops.SocketOverflow, s.udp.dropped)
	return s, nil
}

// SetPoller makes p read the socket. If p is nil, the socket uses its own goroutine.
// After an error the socket has no reader.
func (s *Socket) SetPoller(p Poller) error { return s.udp.setPoller(p) }

// Close closes the socket, and returns when it delivers no more.
func (s *Socket) Close() {
	s.unwatch()
	s.udp.close()
}

func (s *Socket) add(p *path) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.paths[p.index] != nil {
		return false
	}
	s.paths[p.index] = p
	return true
}

func (s *Socket) remove(index uint32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.paths, index)
}

func (s *Socket) pathOf(datagram []byte) *path {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.paths[binary.BigEndian.Uint32(datagram)&MaxIndex]
}

// handle takes datagrams of one sender. All but the last have size bytes. b must not change until
// the caller flushes r.
func (s *Socket) handle(r *receiver, b []byte, size int, from netip.AddrPort) {
	if size < overhead {
		s.counters.Drop(DropBadSealed, max(1, len(b)/max(size, 1)))
		return
	}
	if last := len(b) % size; last > 0 && last < overhead {
		s.counters.Drop(DropBadSealed, 1)
		b = b[:len(b)-last]
	}
	for len(b) > 0 {
		run := b[:min(len(b), maxRunPackets*size)]
		b = b[len(run):]
		if p := s.pathOf(run); p != nil {
			r.open(p, run, size, from)
		} else {
			s.counters.Drop(DropBadSealed, (len(run)+size-1)/size)
		}
	}
}
