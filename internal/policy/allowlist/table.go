package allowlist

import (
	"net/netip"
	"sync"
	"sync/atomic"

	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
	"github.com/ovnd/ovnd/internal/packet/ip6"
	"github.com/ovnd/ovnd/internal/policy"
)

// A Table has the guards of the tasks on one gateway. The zero value and a nil *Table are empty. All methods are safe for
// concurrent use.
type Table struct {
	// Aliases returns further addresses by which the list of a task may name a destination. It may be nil. Set it
	// before the first task is added.
	Aliases func(task netip.Addr, protocol uint8, to netip.AddrPort) []netip.Addr

	guards  sync.Map               // *Guard, by the IPv4 address of its task
	changed atomic.Pointer[func()] // nil: OnChange was not called
}

// A port is a task's interface on a gateway.
type port struct {
	table *Table
	addr  netip.Addr
	meter *flowlog.Meter // may be nil
}

// OnChange registers a function that ends the connections whose passes are no longer valid.
func (t *Table) OnChange(review func()) {
	if t != nil {
		t.changed.Store(&review)
	}
}

func (t *Table) review() {
	if review := t.changed.Load(); review != nil {
		(*review)()
	}
}

// Add applies a guard to the task at an address. Call Add before the task's first packet, and call remove after its last
// packet. m gets the TLS names of the task's connections, and may be nil.
func (t *Table) Add(addr netip.Addr, g *Guard, m *flowlog.Meter) (remove func()) {
	key := ip6.BridgeAddr(addr)
	g.port.Store(&port{t, key, m})
	t.guards.Store(key, g)
	if g.Egress().Enforced() {
		t.review() // the last task at this address may have left UDP flows
	}
	return func() {
		if !g.Egress().Enforced() {
			t.guards.CompareAndDelete(key, g)
			return
		}
		// The gateway may still have packets of the task in its queue, so leave a guard that denies everything.
		closed := NewGuard(Config{Owner: new(flowlog.Owner)})
		_ = closed.Set(policy.Egress{Limited: true}) // an empty list is valid
		t.guards.CompareAndSwap(key, g, closed)
	}
}

func (t *Table) guardOf(client netip.Addr) *Guard {
	if t == nil {
		return nil
	}
	value, _ := t.guards.Load(ip6.BridgeAddr(client))
	g, _ := value.(*Guard)
	return g
}

// Admit reports whether a task may open a flow to the outside, and fills in its pass. It does not block.
func (t *Table) Admit(p *Pass, protocol uint8, from, to netip.AddrPort) bool {
	p.guard, p.flow = t.guardOf(from.Addr()), flowtrack.Flow{Protocol: protocol, Local: from, Remote: to}
	return p.guard == nil || p.admit()
}

// Denies reports whether a task's list denies a new flow. Unlike Admit, it records nothing in the journal or the flow log.
func (t *Table) Denies(f flowtrack.Flow) bool {
	g := t.guardOf(f.Local.Addr())
	if g == nil {
		return false
	}
	l := g.list.Load()
	return l.denies(g.decide(l, f.Protocol, f.Remote, ""))
}

// IsInherited reports whether a pass belongs to an earlier task with the same address, and the current task has an enforced list.
func (t *Table) IsInherited(p *Pass) bool {
	g := t.guardOf(p.flow.Local.Addr())
	return g != nil && g != p.guard && g.Egress().Enforced()
}

// HasLeft reports whether the task of a pass has been removed, and no other task has its address.
func (t *Table) HasLeft(p *Pass) bool {
	if p.guard == nil {
		return false
	}
	g := t.guardOf(p.flow.Local.Addr())
	return g == nil || g.port.Load() == nil
}
