package wire

import (
	"encoding/binary"
	"math/rand/v2"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/ovnd/ovnd/dataplane/drops"
)

// readErrorPause keeps a lasting error from using a whole CPU.
const readErrorPause = time.Millisecond

// A Socket carries the datagrams of links: a manager's those of all its guests, a guest's those of one
// link. One goroutine at a time receives.
type Socket struct {
	udp      udpSocket
	counters *Counters
	unwatch  func() // ends the counting of the kernel's drops

	mu   sync.RWMutex
	keys map[uint32]*keys // by index; nil: it is reserved
}

// A Poller calls read while a socket has datagrams: *dataplane.Switch, which documents the method.
type Poller interface {
	Poll(fd int, read func() (bytes int, more bool)) (stop func(), err error)
}

// NewSocket starts to receive on conn. It owns conn, also if it fails. A guest's conn is connected to
// the manager. counters gets the datagrams of no link.
func NewSocket(conn *net.UDPConn, counters *Counters) (*Socket, error) {
	s := &Socket{counters: counters, keys: make(map[uint32]*keys)}
	_ = conn.SetReadBuffer(receiveBuffer) // the default works too
	_ = conn.SetWriteBuffer(sendBuffer)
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

// add makes the socket receive with k, unless the index is in use.
func (s *Socket) add(k *keys) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, used := s.keys[k.index]; used {
		return false
	}
	s.keys[k.index] = k
	return true
}

// reserve returns a free index, for set or remove.
func (s *Socket) reserve() uint32 {
	s.mu.Lock()
	defer s.mu.Unlock()
	for {
		index := 1 + rand.Uint32N(MaxIndex)
		if _, used := s.keys[index]; !used {
			s.keys[index] = nil
			return index
		}
	}
}

func (s *Socket) set(k *keys) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.keys[k.index] = k
}

func (s *Socket) remove(index uint32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.keys, index)
}

func (s *Socket) keysOf(datagram []byte) *keys {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.keys[indexOf(datagram)]
}

func indexOf(datagram []byte) uint32 { return binary.BigEndian.Uint32(datagram) & MaxIndex }

// firstRun returns the first datagrams of b that have one index. The kernel joins those of old and new keys.
func firstRun(b []byte, size int) []byte {
	end := size
	for end < min(len(b), maxRunPackets*size) && indexOf(b[end:]) == indexOf(b) {
		end += size
	}
	return b[:min(end, len(b))]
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
		run := firstRun(b, size)
		b = b[len(run):]
		if k := s.keysOf(run); k != nil {
			r.open(k, run, size, from)
		} else {
			s.counters.Drop(DropBadSealed, (len(run)+size-1)/size)
		}
	}
}
