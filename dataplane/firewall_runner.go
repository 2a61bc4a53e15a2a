package dataplane

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane/internal/ether"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/wakeup"
)

const (
	// maxRefusals limits the denied packets whose answers wait for the guardRunner.
	maxRefusals = 1024
	// The remote end of an aborted connection may be idle, so nothing else would make up for a lost reset. It is
	// sent again at this many ticks, for at most maxRepeated connections.
	resetRepeats = 3
	maxRepeated  = 16 << 10
)

// A guardRunner answers denied packets, ends flows that changed rules forbid, and delivers held packets. It has
// its own goroutine for the same reason as the vipRunner. It sleeps while no port has rules.
type guardRunner struct {
	forwarder
	refusals chan refusal
	probes   chan probe    // of faults
	changed  chan struct{} // rules may decide otherwise
	holding  chan struct{} // a packet was held
	repeated []repeatedReset

	deviceProbes chan probe // of ProbeConnections
}

type repeatedReset struct {
	port   *Port // its sender
	packet []byte
	left   int
}

func newGuardRunner(s *Switch, shard int) *guardRunner {
	return &guardRunner{
		forwarder: newForwarder(s, shard, nil), refusals: make(chan refusal, maxRefusals), probes: make(chan probe),
		changed: make(chan struct{}, 1), holding: make(chan struct{}, 1), deviceProbes: make(chan probe),
	}
}

func (r *guardRunner) reviewSoon() { wakeup.Signal(r.changed) }
func (r *guardRunner) retrySoon()  { wakeup.Signal(r.holding) }

func (r *guardRunner) run(ctx context.Context) error {
	var tick, review, expiry <-chan time.Time // nil while there is nothing to do
	var rested time.Time                      // constant changes take at most a fifth of a CPU
	for {
		select {
		case <-ctx.Done():
			return nil
		case f := <-r.refusals:
			r.answer(f)
			continue
		case p := <-r.probes:
			r.toPort(p.port, p.packet)
			continue
		case p := <-r.deviceProbes:
			r.withNetwork(p.port, func(*network) { r.toDevice(p.port, p.packet) })
			continue
		case <-r.changed:
			if review == nil {
				review = time.After(time.Until(rested))
			}
		case <-review:
			started := time.Now()
			r.eachGuard(r.review)
			review, rested = nil, time.Now().Add(4*time.Since(started))
		case <-tick:
			tick = nil
			r.eachGuard(func(p *Port, g *guard) { r.toPort(p, g.Tick()...) })
			r.repeatResets()
		case <-r.holding:
		case <-expiry:
		}
		guarded, holds := r.retryHeld()
		if (guarded || len(r.repeated) > 0) && tick == nil {
			tick = wakeup.AlignedAfter(time.Second)
		}
		expiry = nil
		if holds {
			expiry = time.After(claimTimeout / 4)
		}
	}
}

// eachGuard calls f for the ports with rules. They may be closed meanwhile.
func (r *guardRunner) eachGuard(f func(*Port, *guard)) {
	for _, e := range r.sw.table.Load().ports {
		if e.port == nil {
			continue
		}
		if g := e.port.guard.Load(); g != nil {
			f(e.port, g)
		}
	}
}

// review makes the flows of a port obey its rules.
func (r *guardRunner) review(p *Port, g *guard) {
	if g.adopt.Swap(false) {
		g.Adopt(slices.Concat(p.flowsToVIPs(), p.meteredFlows(), g.Rules().Connections())) // sockets know least
	}
	r.toPort(p, g.Review()...)
}

// meteredFlows returns the open flows that the port's meter follows, with the port's address on the wire.
func (p *Port) meteredFlows() []firewall.Flow {
	flows := p.cfg.Meter.Flows()
	for i, f := range flows {
		if f.Local.Addr() == p.cfg.Alias {
			flows[i].Local = netip.AddrPortFrom(p.cfg.Addrs[0], f.Local.Port())
		}
	}
	return flows
}

// flowsToVIPs returns the port's flows to VIPs with their backends, which its sockets do not know.
func (p *Port) flowsToVIPs() (list []firewall.Flow) {
	if p.flows != nil {
		p.flows.Each(func(protocol uint8, client, backend netip.AddrPort) {
			list = append(list, firewall.Flow{Protocol: protocol, Local: client, Remote: backend})
		})
	}
	return list
}

// retryHeld decides about held packets again. It reports whether any port has rules, and holds packets.
func (r *guardRunner) retryHeld() (guarded, holds bool) {
	r.eachGuard(func(p *Port, g *guard) {
		if !g.held.empty() {
			r.withNetwork(p, func(*network) { r.retryGuard(&p.writers[r.shard], g) })
		}
		guarded, holds = true, holds || !g.held.empty()
	})
	return guarded, holds
}

func (r *guardRunner) retryGuard(w *portWriter, g *guard) {
	now := time.Now()
	for _, f := range g.held.take(func(*sessionFrame) bool { return true }) {
		decide, late := g.In, now.After(f.until)
		if late {
			decide = g.InLate
		}
		switch action := decide(f.frame[pkt.MetaLen:]); {
		case action == firewall.Pass:
			p := packet{frame: f.frame}
			_ = p.parse() // parsed before
			w.write(f.frame, f.packets, p.plan.WireLen())
		case action != firewall.Hold || late || !g.held.add(f):
			w.refuse(g, action, f.packets, []unix.Iovec{pkt.Piece(f.frame)})
		}
	}
}

// withNetwork calls f with the network of a port, unless one of them is gone. Both stay until f returns.
func (r *guardRunner) withNetwork(p *Port, f func(*network)) {
	r.epoch.enter()
	defer r.epoch.leave()
	if n := r.network(p); n != nil {
		f(n)
	}
}

// answer tells the sender of a denied packet, and the receiver of an aborted one.
func (r *guardRunner) answer(f refusal) {
	local, remote := firewall.Refusal(f.quote), []byte(nil)
	if f.abort {
		remote = firewall.Reset(f.quote)
	}
	if f.inbound {
		local, remote = remote, local
	}
	if local != nil {
		r.toPort(f.port, local)
	}
	if remote != nil {
		r.withNetwork(f.port, func(n *network) { r.fromPort(n, f.port, f.macs, remote) })
	}
	if remote != nil && f.abort && !f.byFault && len(r.repeated) < maxRepeated {
		r.repeated = append(r.repeated, repeatedReset{f.port, remote, resetRepeats})
	}
}

func (r *guardRunner) repeatResets() {
	for i := range r.repeated {
		reset := &r.repeated[i]
		reset.left--
		r.withNetwork(reset.port, func(n *network) { r.fromPort(n, reset.port, ether.Addrs{}, reset.packet) })
	}
	r.repeated = slices.DeleteFunc(r.repeated, func(reset repeatedReset) bool { return reset.left == 0 })
}

// toPort delivers IP packets of the switch's own to a port, past its rules.
func (r *guardRunner) toPort(p *Port, packets ...[]byte) {
	for _, b := range packets {
		r.withNetwork(p, func(n *network) {
			n.ledgers[r.shard].originated.add(1, len(b))
			p.writers[r.shard].write(withMeta(b), 1, len(b))
		})
	}
}

// fromPort sends an IP packet in a port's name, past its rules.
func (r *guardRunner) fromPort(n *network, port *Port, macs ether.Addrs, b []byte) {
	p := packet{net: n, port: port, src: port.cfg.MAC, macs: macs, frame: withMeta(b)}
	_ = p.parse() // the switch made it
	n.ledgers[r.shard].originated.add(1, len(b))
	port.cfg.Meter.Out(b)
	p.lookup()
	if r.admitted(&p) {
		r.nextHop(&p)
	}
	r.flush()
}

// withMeta returns a complete IP packet behind its metadata.
func withMeta(packet []byte) []byte {
	return append(make([]byte, pkt.MetaLen, pkt.MetaLen+len(packet)), packet...)
}
