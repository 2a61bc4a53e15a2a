package allowlist

import (
	"bytes"
	"net/netip"
	"sync/atomic"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy"
)

// A Pass says why a flow is allowed. The zero value is always valid. After [Table.Admit] its methods are safe for
// concurrent use.
type Pass struct {
	guard   *Guard // nil: the client has no guard
	flow    flowtrack.Flow
	list    *list                  // the list that has admitted the flow, or nil
	opener  policy.Need            // the need that allowed the address; the guard may evict the lookup
	tlsName atomic.Pointer[string] // nil: none so far
}

func (p *Pass) admit() bool {
	g, protocol, to := p.guard, p.flow.Protocol, p.flow.Remote
	p.list = g.list.Load()
	d := g.decide(p.list, protocol, to, "")
	p.opener = policy.Need{Host: d.Host, Protocol: protocol, Port: to.Port(), Private: d.Private}
	g.Journal.note(d, protocol, to.Port())
	denied := p.list.denies(d)
	if protocol != encap.ProtocolTCP && protocol != encap.ProtocolUDP {
		p.countPing(d, denied)
	}
	return !denied
}

// countPing adds pings to the flow log. Meters see only flows with ports.
func (p *Pass) countPing(d flowlog.Decision, denied bool) {
	owner := p.guard.owner
	if p.guard.log == nil {
		return
	}
	row := flowlog.Key{Edge: owner.EdgeTo(owner.Lookups.NameOf(p.flow.Remote.Addr()), encap.ProtocolICMP, 0)}
	row.Decision = d
	if denied {
		row.Verdict = flowlog.Denied
	}
	p.guard.log.Add(row, 1, 0)
}

// decide decides whether l allows the open flow.
func (p *Pass) decide(l *list) flowlog.Decision {
	tlsName := ""
	if name := p.tlsName.Load(); name != nil {
		tlsName = *name
	}
	d := p.guard.decide(l, p.flow.Protocol, p.flow.Remote, tlsName)
	if d.LacksHost && l.allows(p.opener) {
		d.Host, d.Private = p.opener.Host, p.opener.Private
		d.LacksHost = false
	}
	return d
}

// enforced returns the current list, or nil if the task has no list or the list is in audit mode.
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
	l := p.enforced()
	return l == nil || l == p.list || !l.denies(p.decide(l))
}

// WantsHello reports whether AdmitHello needs the connection's TLS ClientHello.
func (p *Pass) WantsHello() bool { return p.guard != nil }

// HoldsHello reports whether the caller must hold the whole ClientHello back until AdmitHello has accepted it.
func (p *Pass) HoldsHello() bool { return p.enforced() != nil }

// AdmitHello reports whether a connection may continue after its ClientHello. name is the server name as the client has
// sent it, and may be empty. An unreadable ClientHello could name any server, so only the entry * allows it.
func (p *Pass) AdmitHello(name string, readable bool) bool {
	name = directory.CanonicalName(name)
	if _, err := netip.ParseAddr(name); err == nil { // some clients send the address that they have dialed
		name = ""
	}
	if name == "" && readable {
		return true
	}
	p.tlsName.Store(new(policy.NameOrUnnamed(name))) // before the list is loaded, so that a concurrent Set sees the name
	l := p.guard.list.Load()
	d := p.decide(l)
	p.guard.Journal.note(d, p.flow.Protocol, p.flow.Remote.Port())
	p.revise(name[:min(len(name), directory.MaxNameLen)], d, l.denies(d))
	return !l.denies(d)
}

// NoteOther takes the first bytes of a connection that does not begin with a ClientHello. It tells the flow log if
// they are a request to a proxy.
func (p *Pass) NoteOther(first []byte) {
	if isProxyRequest(first) {
		d := p.decide(p.guard.list.Load())
		d.Proxy = true
		p.revise("", d, false)
	}
}

func (p *Pass) revise(name string, d flowlog.Decision, denied bool) {
	if on := p.guard.port.Load(); on != nil {
		on.meter.Revise(p.flow, name, d, denied)
	}
}

// isProxyRequest recognizes HTTP's CONNECT and absolute URLs (RFC 9112 §3.2), and the greeting of SOCKS 5 (RFC 1928 §3).
func isProxyRequest(b []byte) bool {
	const socksVersion, maxMethods, longestStart = 5, 8, len("OPTIONS http://")
	if len(b) > 2 && b[0] == socksVersion {
		return b[1] <= maxMethods && len(b) == 2+int(b[1])
	}
	method, target, _ := bytes.Cut(b[:min(len(b), longestStart)], []byte(" "))
	return string(method) == "CONNECT" && bytes.Contains(b, []byte(" HTTP/1.")) || bytes.HasPrefix(target, []byte("http://"))
}
