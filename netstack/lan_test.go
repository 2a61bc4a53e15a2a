package netstack

import (
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// testTimeout is the limit for conditions that an idle machine meets within a
// moment.
const testTimeout = time.Minute

const farDelay = 5 * time.Millisecond

// A lan is a network of hosts with plain gVisor stacks and a balancer. Its switch
// delivers each frame to its destination.
type lan struct {
	t       testing.TB
	b       *Balancer
	stop    func()      // ends the balancer before the test ends
	far     atomic.Bool // frames take farDelay, and some large ones are lost
	large   atomic.Uint64
	mu      sync.Mutex
	ports   map[netip.Addr]*lanPort
	version uint64
	eps     map[netip.Addr]*directory.Endpoint
}

// A lanPort delivers frames in order, from a goroutine of its own.
type lanPort struct {
	queue   chan []byte
	deliver func(frame []byte, packets int)
	cut     bool // drop frames to this port; guarded by lan.mu
}

var (
	lbAddr = netip.MustParsePrefix("10.10.0.2/24")
	vipA   = netip.MustParseAddr("10.10.0.3")
)

// newLAN returns a network with a balancer that runs until the test ends.
func newLAN(t testing.TB, change ...func(*BalancerConfig)) *lan {
	t.Helper()
	l := &lan{t: t, ports: make(map[netip.Addr]*lanPort), eps: make(map[netip.Addr]*directory.Endpoint)}
	cfg := BalancerConfig{
		Name: "net", Addr: lbAddr, MTU: 1450, Send: l.forward, Log: slog.New(slog.DiscardHandler),
		dialTimeout: 5 * time.Second, // long enough for all backends that answer, even on a busy machine
	}
	for _, f := range change {
		f(&cfg)
	}
	b, err := NewBalancer(cfg)
	if err != nil {
		t.Fatal(err)
	}
	l.b = b
	l.plug(b.Deliver, lbAddr.Addr(), vipA)
	t.Cleanup(l.wantNothingLeft)
	l.stop = run(t, b.Run)
	return l
}

// plug adds a port with the addresses addrs. deliver receives its frames.
func (l *lan) plug(deliver func([]byte, int), addrs ...netip.Addr) {
	p := &lanPort{queue: make(chan []byte, 4096), deliver: deliver}
	done := make(chan struct{})
	go func() {
		defer close(done)
		for f := range p.queue {
			p.deliver(f, 1)
		}
	}()
	l.mu.Lock()
	for _, a := range addrs {
		l.ports[a] = p
	}
	l.mu.Unlock()
	l.t.Cleanup(func() {
		l.mu.Lock()
		for _, a := range addrs {
			delete(l.ports, a)
		}
		close(p.queue)
		l.mu.Unlock()
		<-done
	})
}

// forward passes frames to the ports of their destinations.
func (l *lan) forward(frames [][]byte) {
	for _, f := range frames {
		f = slices.Clone(f)
		switch {
		case !l.far.Load():
			l.enqueue(f)
		case len(f) < 1000 || l.large.Add(1)%20 != 0:
			time.AfterFunc(farDelay, func() { l.enqueue(f) }) // timers keep no order
		}
	}
}

func (l *lan) enqueue(frame []byte) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if p := l.ports[netip.AddrFrom4([4]byte(frame[10+16:10+20]))]; p != nil && !p.cut {
		select {
		case p.queue <- frame:
		default: // drop, as a full queue does
		}
	}
}

// cut drops all later frames to addr.
func (l *lan) cut(addr netip.Addr) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.ports[addr].cut = true
}

// mend undoes cut.
func (l *lan) mend(addr netip.Addr) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.ports[addr].cut = false
}

// addHost adds a host.
func (l *lan) addHost(addr string) *host {
	l.t.Helper()
	h := newHost(l.t, addr, 1450, l.forward)
	l.plug(h.link.Deliver, h.addr)
	return h
}

// addBackend adds a host that becomes a backend of service web with the next
// publish.
func (l *lan) addBackend(addr string) *host {
	h := l.addHost(addr)
	l.eps[h.addr] = &directory.Endpoint{
		ID: "ep-" + addr, Name: "web." + addr, Addr: h.addr, ServiceID: "id-web", ServiceName: "web", VIP: vipA,
		Ports: []directory.Port{{Protocol: directory.TCP, Target: 80, Published: 8080}, {Protocol: directory.UDP, Target: 53, Published: 5353}},
	}
	return h
}

// drain and remove change an endpoint with the next publish.
func (l *lan) drain(h *host) {
	ep := *l.eps[h.addr]
	ep.Disabled = true
	l.eps[h.addr] = &ep
}

func (l *lan) remove(h *host) { delete(l.eps, h.addr) }

// publish passes a new snapshot of the network to the balancer.
func (l *lan) publish() *directory.Snapshot {
	snap := l.snapshot()
	l.b.Update(snap)
	return snap
}

func (l *lan) snapshot() *directory.Snapshot {
	l.version++
	snap := &directory.Snapshot{Version: l.version, ID: "net-id", Name: "net", MTU: 1450, Endpoints: directory.MapOf(l.eps)}
	snap.Services, snap.VIPs = directory.Services(snap.Endpoints)
	return snap
}

// wantNothingLeft checks the tables and counters of a balancer that has ended.
func (l *lan) wantNothingLeft() {
	wantNoConnections(l.t, l.b.conns, &l.b.local)
	awaitText(l.t, "flows, connections of backends and ports of NAT after the end", "[0 0 0]", func() any {
		st, proxied := l.b.Stats(), 0
		for _, s := range st.Services {
			for _, b := range s.Backends {
				proxied += b.Active - b.Direct
			}
		}
		l.b.udp.mu.Lock()
		defer l.b.udp.mu.Unlock()
		return []int{st.Active + st.ActiveFlows, proxied, len(l.b.udp.byBackend)}
	})
}

func wantNoConnections[C tcpConn](t testing.TB, conns *connTable[C], local *localDialer) {
	awaitText(t, "open and pending connections and their clients after the end", "[0 0 0]", func() any {
		conns.mu.Lock()
		defer conns.mu.Unlock()
		return []int{len(conns.open), len(conns.pending), len(conns.perClient)}
	})
	awaitText(t, "local connections after the end", "0", func() any {
		local.mu.Lock()
		defer local.mu.Unlock()
		return len(local.conns)
	})
}

// The published ports of the service web.
var (
	webTCP = directory.Port{Protocol: directory.TCP, Target: 80, Published: 8080}
	webUDP = directory.Port{Protocol: directory.UDP, Target: 53, Published: 5353}
)

func (h *host) at(port uint16) netip.AddrPort { return netip.AddrPortFrom(h.addr, port) }
