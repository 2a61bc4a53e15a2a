package allowlist

import (
	"net/netip"
	"strings"
	"sync/atomic"

	"github.com/ovnd/ovnd/internal/flowtrack"
)

// A Pass says why a flow is allowed. The zero value is always valid. After [Table.Admit] its methods are safe for
// concurrent use.
type Pass struct {
	guard   *Guard // nil: the client has none
	flow    flowtrack.Flow
	list    *list                  // that has admitted the flow; nil: none
	name    string                 // whose answer has opened the address; the guard may forget it
	tlsName atomic.Pointer[string] // nil: none so far
}

func (p *Pass) admit() bool {
	g, to := p.guard, p.flow.Remote
	if p.list = g.list.Load(); p.list == nil {
		return true
	}
	var listed bool
	if p.name, listed = g.find(p.list, p.flow.Protocol, to); !listed && g.journal != nil {
		g.journal.note(g.owner.Lookups.NameOf(to.Addr()), p.flow.Protocol, to.Port())
	}
	return listed || p.list.Audited
}

// enforced returns the current list if it denies anything, or else nil.
func (p *Pass) enforced() *list {
	if p.guard == nil {
		return nil
	}
	if l := p.guard.list.Load(); l != nil && !l.Audited {
		return l
	}
	return nil
}

// Valid reports whether the current list allows the flow. It does not block.
func (p *Pass) Valid() bool {
	l, protocol, to := p.enforced(), p.flow.Protocol, p.flow.Remote
	if l == nil || l == p.list {
		return true
	}
	if name := p.tlsName.Load(); name != nil && !l.hosts.AllowsName(*name, protocol, to.Port()) {
		return false
	}
	_, listed := p.guard.find(l, protocol, to)
	return listed || l.hosts.AllowsAnswer(p.name, protocol, to)
}

// WantsHello reports whether AdmitHello needs the connection's TLS ClientHello.
func (p *Pass) WantsHello() bool { return p.guard != nil }

// HoldsHello reports whether no byte of a ClientHello may leave before AdmitHello has accepted it.
func (p *Pass) HoldsHello() bool { return p.enforced() != nil }

// AdmitHello reports whether a connection may go on after its ClientHello. name is as the client has sent it, and
// may be empty. An unreadable ClientHello may have any name.
func (p *Pass) AdmitHello(name string, readable bool) bool {
	const maxName = 253
	name = strings.ToLower(strings.TrimSuffix(name, "."))
	if _, err := netip.ParseAddr(name); err == nil { // some clients send the address that they have dialed
		name = ""
	}
	if name == "" && readable {
		return true
	}
	if name != "" {
		p.tlsName.Store(&name) // first, so that a list that is set meanwhile sees it
	}
	l, port := p.guard.list.Load(), p.flow.Remote.Port()
	unlisted := l != nil && !l.hosts.AllowsName(name, p.flow.Protocol, port)
	if unlisted && name != "" {
		p.guard.journal.note(name, p.flow.Protocol, port)
	}
	denied := unlisted && !l.Audited
	if on := p.guard.port.Load(); on != nil {
		on.meter.NameServer(p.flow, name[:min(len(name), maxName)], denied)
	}
	return !denied
}
