package clientnat

import (
	"cmp"
	"errors"
	"net/netip"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
)

// ErrForged means that a packet names a client, and its sender may not do so.
var ErrForged = errors.New("only a load balancer may name a client")

// In translates a super-packet for the task, behind its metadata. frame may lack the packet's end, and is changed. The
// result takes its place, and is nil if the packet needs no NAT. mayName reports whether a source may name clients.
// hides reports whether a source has clients that it does not name.
func (t *Table) In(frame []byte, mayName func(netip.AddrPort) bool, hides func(netip.Addr) bool) ([]byte, error) {
	var p flowtrack.Parsed
	if !p.Parse(frame[pkt.MetaLen:]) {
		return nil, nil
	}
	var f *Flow
	var err error
	switch {
	case clientaddr.HasOption(p.Packet):
		f, err = t.findNamed(&p, mayName)
	case t.live.Load():
		f = t.find(&p, flowtrack.In)
	}
	if f == nil && err == nil && opens(&p) && hides(p.Src()) {
		f, err = t.open(&p, unknownClient)
	}
	if f == nil {
		return nil, err
	}
	return t.translate(frame, &p, f.shown, f.server), nil
}

// Answered returns the flow of a super-packet from the task, or nil.
func (t *Table) Answered(frame []byte) *Flow {
	var p flowtrack.Parsed
	if !t.live.Load() || !p.Parse(frame[min(pkt.MetaLen, len(frame)):]) {
		return nil
	}
	return t.find(&p, flowtrack.Out)
}

// Out translates the super-packet for which Answered has returned f. It changes frame, and the result takes its place.
func (f *Flow) Out(frame []byte) []byte {
	var p flowtrack.Parsed
	p.Parse(frame[pkt.MetaLen:]) // Answered has parsed it
	return f.table.translate(frame, &p, f.task(), f.balancer)
}

// Yield looks at a super-packet from the task's gateway. If a client now uses its port for host mode, its answers must
// no longer go to a load balancer.
func (t *Table) Yield(frame []byte) {
	var p flowtrack.Parsed
	if !t.live.Load() || !p.Parse(frame[pkt.MetaLen:]) || !opens(&p) {
		return
	}
	var key flowtrack.Key
	key.SetPacket(&p, flowtrack.In)
	t.mu.Lock()
	defer t.mu.Unlock()
	if f := t.flows[flowtrack.Out][tableKey(key, flowtrack.Out)]; f != nil && (f.closed.Load() || !key.IsTCP()) {
		t.removeLocked(f)
	}
}

// unknownClient is the client of a flow from a load balancer that names none.
var unknownClient = netip.AddrPortFrom(netip.IPv4Unspecified(), 0)

// findNamed is find for a packet that names its client. It adds the flow if the table lacks it.
func (t *Table) findNamed(p *flowtrack.Parsed, mayName func(netip.AddrPort) bool) (*Flow, error) {
	var key flowtrack.Key
	key.SetPacket(p, flowtrack.In)
	client, ok := clientaddr.ParseOption(p.Packet)
	if !ok || !opens(p) || !mayName(key.Remote()) {
		return nil, ErrForged
	}
	if f := t.find(p, flowtrack.In); f != nil && f.client == client && !f.closed.Load() {
		return f, nil
	}
	return t.open(p, client)
}

// open adds the flow that a packet begins. A client without a port gets that of the load balancer.
func (t *Table) open(p *flowtrack.Parsed, client netip.AddrPort) (*Flow, error) {
	var key flowtrack.Key
	key.SetPacket(p, flowtrack.In)
	shown, server := t.show(p.Protocol, client.Addr(), key.Local())
	f := &Flow{
		table: t, protocol: p.Protocol, balancer: key.Remote(), client: client,
		shown: netip.AddrPortFrom(shown, cmp.Or(client.Port(), key.Remote().Port())), server: netip.AddrPortFrom(server, key.LocalPort),
	}
	if key.IsTCP() { // or find would take an unnamed SYN for that of the next connection
		f.isn = p.TCP().Seq()
	}
	if t.add(f) == nil {
		if f := t.find(p, flowtrack.In); f != nil { // else it was evicted meanwhile
			return f, nil
		}
	}
	return nil, ErrFull
}

// opens reports whether a packet may be the first of a flow.
func opens(p *flowtrack.Parsed) bool {
	return p.HasPorts() && (p.Protocol == encap.ProtocolUDP || p.IsSYN())
}

// find returns the flow of a packet or nil, and records the packet.
func (t *Table) find(p *flowtrack.Parsed, dir flowtrack.Direction) *Flow {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !p.IsFragment() {
		return t.findLocked(p, dir)
	}
	id, ok := p.DatagramKey()
	if ok && p.FragmentOffset == 0 {
		t.fragments.Add(id, t.findLocked(p, dir))
	}
	if f, found := t.fragments.Find(id); ok && found {
		return f
	}
	return nil
}

// findLocked is find for a packet with a transport header.
func (t *Table) findLocked(p *flowtrack.Parsed, dir flowtrack.Direction) *Flow {
	var key flowtrack.Key
	if !p.HasPorts() {
		quoted, ok := p.Quoted()
		if !ok || p.IsFragment() {
			return nil
		}
		key.SetPacket(&quoted, dir.Reverse())
		f := t.flows[dir][tableKey(key, dir)]
		if !key.IsTCP() && dir == flowtrack.Out && p.IsUnreachable() { // the load balancer ends the flow too
			t.removeLocked(f)
		}
		return f
	}
	key.SetPacket(p, dir)
	f := t.flows[dir][tableKey(key, dir)]
	switch {
	case f == nil:
		return nil
	case key.IsTCP() && p.IsSYN() && p.TCP().Seq() == f.isn:
		// A repeated SYN. It has no name if the handshake has ended while it was in the load balancer's queue.
	case dir == flowtrack.In && opens(p) && !clientaddr.HasOption(p.Packet) && (key.IsTCP() || f.client != unknownClient):
		t.removeLocked(f) // the label is gone, and another client has the load balancer's port
		return nil
	case key.IsTCP():
		t.trackLocked(f, p, dir)
	case dir == flowtrack.In:
		f.Sent()
	default:
		f.Received()
	}
	f.idleSweeps = 0
	return f
}

// wirePackets returns the number of wire packets of a super-packet.
func wirePackets(frame []byte, p *flowtrack.Parsed) int {
	if meta := pkt.ParseMeta(frame); meta.GSO != pkt.GSONone && meta.GSOSize > 0 && p.HasPorts() {
		return 1 + max(p.DataLen()-1, 0)/int(meta.GSOSize)
	}
	return 1
}
