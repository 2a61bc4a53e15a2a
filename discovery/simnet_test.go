package discovery

import (
	"errors"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"
)

// simNets has the network of each test that runs in virtual time, by its *testing.T.
var simNets sync.Map

// inVirtualTime runs a parallel test in a synctest bubble, where the nodes that it starts gossip on a simNet. Time
// passes there only while all goroutines wait, so a busy machine cannot delay a message or end a timeout.
func inVirtualTime(t *testing.T, test func(*testing.T)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		simNets.Store(t, new(simNet))
		t.Cleanup(func() {
			simNets.Delete(t)
			time.Sleep(time.Minute) // the nodes have stopped, and the libraries' goroutines end at their next timer
		})
		test(t)
	})
}

// transportOf returns Config.listen for the nodes of a test: that of its simNet, or nil for real sockets.
func transportOf(t *testing.T) func(*Config) (memberlist.NodeAwareTransport, error) {
	if sim, ok := simNets.Load(t); ok {
		return sim.(*simNet).listen
	}
	return nil
}

// simLatency is the one-way delay of a simNet.
const simLatency = 10 * time.Millisecond

// A simNet is an in-memory network for synctest's virtual time. The zero value has no faults.
type simNet struct {
	ports sync.Map // *simPort by address and port

	packets, bytes atomic.Int64

	mu     sync.Mutex
	sides  map[netip.Addr]int           // only nodes on the same side reach each other
	frozen map[netip.Addr]chan struct{} // closed when the node runs again
	loss   float64                      // share of the packets
}

// setSide moves a node to a side of a partition. Nodes begin on side 0.
func (s *simNet) setSide(node netip.Addr, side int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.sides == nil {
		s.sides = make(map[netip.Addr]int)
	}
	s.sides[node] = side
}

func (s *simNet) setLoss(share float64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.loss = share
}

// freeze imitates a process that does not run: its goroutines stop when they send, and what arrives for it waits.
// So it does not go on to find all other nodes dead, as a node does that is only cut off.
func (s *simNet) freeze(node netip.Addr) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.frozen == nil {
		s.frozen = make(map[netip.Addr]chan struct{})
	}
	if s.frozen[node] == nil {
		s.frozen[node] = make(chan struct{})
	}
}

// mend ends a node's freeze, and its partition.
func (s *simNet) mend(node netip.Addr) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if thawed := s.frozen[node]; thawed != nil {
		close(thawed)
	}
	delete(s.frozen, node)
	delete(s.sides, node)
}

func (s *simNet) isFrozen(node netip.Addr) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.frozen[node] != nil
}

func (s *simNet) awaitThaw(node netip.Addr) {
	s.mu.Lock()
	thawed := s.frozen[node]
	s.mu.Unlock()
	if thawed != nil {
		<-thawed
	}
}

func (s *simNet) connects(a, b netip.Addr) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.sides[a] == s.sides[b]
}

// passes decides whether one packet arrives.
func (s *simNet) passes(from, to netip.Addr) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.sides[from] == s.sides[to] && rand.Float64() >= s.loss
}

// send calls arrive when a packet has reached its receiver, unless it is lost.
func (s *simNet) send(from, to netip.Addr, arrive func()) {
	s.awaitThaw(from)
	if s.passes(from, to) {
		time.AfterFunc(simLatency, func() {
			s.awaitThaw(to)
			arrive()
		})
	}
}

// retransmit returns when a TCP segment has passed, with Linux's backoff. It reports false if none does in time.
func (s *simNet) retransmit(from, to netip.Addr, first, timeout time.Duration) bool {
	s.awaitThaw(from)
	for pause, end := first, time.Now().Add(timeout); !s.passes(from, to); pause *= 2 {
		time.Sleep(min(pause, time.Until(end)))
		if !time.Now().Before(end) {
			return false
		}
	}
	return true
}

// A simPort is one node's transport on a simNet.
type simPort struct {
	net     *simNet
	addr    netip.AddrPort
	in      chan *memberlist.Packet
	streams chan net.Conn
	closed  atomic.Bool
}

func (s *simNet) listen(cfg *Config) (memberlist.NodeAwareTransport, error) {
	p := s.newPort(cfg)
	s.ports.Store(p.addr.String(), p)
	return p, nil
}

func (s *simNet) newPort(cfg *Config) *simPort {
	return &simPort{
		net: s, addr: netip.AddrPortFrom(cfg.AdvertiseAddr, cfg.Port),
		in: make(chan *memberlist.Packet, 1024), streams: make(chan net.Conn, 1024),
	}
}

// port returns the open port at addr, or nil.
func (s *simNet) port(addr string) *simPort {
	p, _ := s.ports.Load(addr)
	port, _ := p.(*simPort)
	return port
}

func (p *simPort) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return p.addr.Addr().AsSlice(), int(p.addr.Port()), nil
}

func (p *simPort) PacketCh() <-chan *memberlist.Packet { return p.in }
func (p *simPort) StreamCh() <-chan net.Conn           { return p.streams }

func (p *simPort) Shutdown() error {
	p.closed.Store(true)
	p.net.ports.CompareAndDelete(p.addr.String(), p)
	return nil
}

func (p *simPort) WriteToAddress(b []byte, a memberlist.Address) (time.Time, error) {
	return p.WriteTo(b, a.Addr)
}

func (p *simPort) WriteTo(b []byte, addr string) (time.Time, error) {
	p.net.packets.Add(1)
	p.net.bytes.Add(int64(len(b)))
	if to := p.net.port(addr); to != nil && !p.closed.Load() {
		b = slices.Clone(b)
		p.net.send(p.addr.Addr(), to.addr.Addr(), func() {
			select {
			case to.in <- &memberlist.Packet{Buf: b, From: net.UDPAddrFromAddrPort(p.addr), Timestamp: time.Now()}:
			default:
			}
		})
	}
	return time.Now(), nil
}

func (p *simPort) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (net.Conn, error) {
	return p.DialTimeout(a.Addr, timeout)
}

func (p *simPort) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	if at, _ := netip.ParseAddrPort(addr); !p.net.retransmit(p.addr.Addr(), at.Addr(), time.Second, timeout) {
		return nil, os.ErrDeadlineExceeded
	}
	time.Sleep(2 * simLatency)
	to := p.net.port(addr)
	if to == nil || p.closed.Load() {
		return nil, errors.New("connection refused")
	}
	ours, theirs := net.Pipe()
	go func() {
		p.net.awaitThaw(to.addr.Addr())
		select {
		case to.streams <- &simConn{Conn: theirs, port: to, remote: p.addr}:
		default: // the backlog is full
		}
		time.AfterFunc(simConnLife, func() { theirs.Close() }) // in case the listener never accepts it
	}()
	return &simConn{Conn: ours, port: p, remote: to.addr}, nil
}

// simConnLife is longer than memberlist keeps a connection.
const simConnLife = 15 * time.Second

// A simConn is one end of a connection on a simNet.
type simConn struct {
	net.Conn
	port   *simPort
	remote netip.AddrPort
}

func (c *simConn) RemoteAddr() net.Addr { return net.TCPAddrFromAddrPort(c.remote) }

func (c *simConn) Write(b []byte) (int, error) {
	s := c.port.net
	s.bytes.Add(int64(len(b)))
	if !s.retransmit(c.port.addr.Addr(), c.remote.Addr(), 200*time.Millisecond, 10*time.Second) || c.port.closed.Load() {
		return 0, net.ErrClosed
	}
	return c.Conn.Write(b)
}
