package discovery

import (
	"errors"
	"net"
	"net/netip"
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

// A simNet is an in-memory network without loss, for synctest's virtual time.
type simNet struct {
	ports sync.Map // *simPort by address and port

	packets, bytes atomic.Int64
}

// A simPort is one node's transport on a simNet.
type simPort struct {
	net     *simNet
	addr    netip.AddrPort
	in      chan *memberlist.Packet
	streams chan net.Conn
}

func (s *simNet) listen(cfg *Config) (memberlist.NodeAwareTransport, error) {
	p := &simPort{
		net: s, addr: netip.AddrPortFrom(cfg.AdvertiseAddr, cfg.Port),
		in: make(chan *memberlist.Packet, 1024), streams: make(chan net.Conn, 1024),
	}
	s.ports.Store(p.addr.String(), p)
	return p, nil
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
	p.net.ports.CompareAndDelete(p.addr.String(), p)
	return nil
}

func (p *simPort) WriteToAddress(b []byte, a memberlist.Address) (time.Time, error) {
	return p.WriteTo(b, a.Addr)
}

func (p *simPort) WriteTo(b []byte, addr string) (time.Time, error) {
	p.net.packets.Add(1)
	p.net.bytes.Add(int64(len(b)))
	if to := p.net.port(addr); to != nil {
		b = slices.Clone(b)
		time.AfterFunc(simLatency, func() {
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

func (p *simPort) DialTimeout(addr string, _ time.Duration) (net.Conn, error) {
	time.Sleep(2 * simLatency)
	to := p.net.port(addr)
	if to == nil {
		return nil, errors.New("connection refused")
	}
	ours, theirs := net.Pipe()
	to.streams <- &simConn{Conn: theirs, net: p.net, remote: p.addr}
	return &simConn{Conn: ours, net: p.net, remote: to.addr}, nil
}

// A simConn is one end of a connection on a simNet.
type simConn struct {
	net.Conn
	net    *simNet
	remote netip.AddrPort
}

func (c *simConn) RemoteAddr() net.Addr { return net.TCPAddrFromAddrPort(c.remote) }

func (c *simConn) Write(b []byte) (int, error) {
	c.net.bytes.Add(int64(len(b)))
	return c.Conn.Write(b)
}
