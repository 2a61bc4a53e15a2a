package vip

import (
	"encoding/binary"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

var (
	client4  = netip.MustParseAddrPort("10.10.0.20:40000")
	service4 = netip.MustParseAddrPort("10.10.0.3:80")
	client6  = netip.MustParseAddrPort("[fd00::20]:40000")
	service6 = netip.MustParseAddrPort("[fd00::3]:80")
)

// A roundRobin is a Balancer that gives each backend a turn, in strict order for
// all clients.
type roundRobin struct {
	backends []*backend
	next     int
	proxied  bool // all flows use the proxy
	gaveUp   int
}

type backend struct {
	addr                   netip.Addr
	opened, closed, failed int
	silent                 int
	gone                   bool
	replaced               bool // drains while another backend is ready
	guest                  bool
	onFailed               func() // may be nil
}

func (b *backend) Addr() netip.Addr   { return b.addr }
func (b *backend) EndpointID() string { return b.addr.String() }
func (b *backend) Opened()            { b.opened++ }
func (b *backend) Closed()            { b.closed++ }
func (b *backend) Serving() bool      { return !b.gone }
func (b *backend) IsGuest() bool      { return b.guest }
func (b *backend) Failed(silent bool) {
	b.failed++
	if silent {
		b.silent++
	}
	if b.onFailed != nil {
		b.onFailed()
	}
}

func newRoundRobin(addrs ...string) *roundRobin {
	t := &roundRobin{}
	for _, a := range addrs {
		t.backends = append(t.backends, &backend{addr: netip.MustParseAddr(a)})
	}
	return t
}

func (t *roundRobin) Begin(_ uint8, client, _ netip.AddrPort) Attempt {
	if t.proxied {
		return nil
	}
	return &attempt{roundRobin: t, client: client.Addr()}
}

type attempt struct {
	*roundRobin
	client netip.Addr
	tried  []*backend
}

func (a *attempt) Exhausted() { a.gaveUp++ }

func (a *attempt) Next() (Backend, bool) {
	for i := range a.backends {
		b := a.backends[(a.next+i)%len(a.backends)]
		if slices.Contains(a.tried, b) {
			continue
		}
		if b.addr == a.client {
			return nil, true
		}
		a.next = (a.next + i + 1) % len(a.backends)
		a.tried = append(a.tried, b)
		return b, false
	}
	return nil, false
}

// A message describes a test packet.
type message struct {
	from, to netip.AddrPort
	udp      bool
	flags    uint16
	seq, ack uint32
	data     int
	partial  bool
	id       uint16 // of a first fragment
}

// frame returns the packet with its metadata.
func (m message) frame() []byte {
	protocol, header := encap.ProtocolTCP, encap.TCPHeaderLen
	if m.udp {
		protocol, header = encap.ProtocolUDP, encap.UDPHeaderLen
	}
	size := header + m.data
	at := encap.IPv4HeaderLen
	if m.from.Addr().Is6() {
		at = encap.IPv6HeaderLen
	}
	frame := make([]byte, pkt.MetaLen+at+size)
	b := frame[pkt.MetaLen:]
	for i := at + header; i < len(b); i++ {
		b[i] = byte(i*7 + m.data)
	}
	if m.from.Addr().Is6() {
		encap.PutIPv6(b, m.from.Addr(), m.to.Addr(), protocol, 64, size)
	} else {
		h := encap.PutIPv4(b, m.from.Addr(), m.to.Addr(), protocol, size)
		if m.id != 0 {
			h.SetID(m.id)
			binary.BigEndian.PutUint16(h[6:], 0x2000)
			h.UpdateChecksum()
		}
	}
	t := b[at:]
	binary.BigEndian.PutUint16(t, m.from.Port())
	binary.BigEndian.PutUint16(t[2:], m.to.Port())
	ip := encap.IP{Packet: b, Transport: at, Protocol: protocol}
	field := flowtrack.ChecksumOffset(protocol)
	if m.udp {
		encap.UDP(t).SetLength(size)
	} else {
		encap.TCP(t).SetSeq(m.seq)
		binary.BigEndian.PutUint32(t[8:], m.ack)
		t[12] = 5 << 4
		encap.TCP(t).SetFlags(m.flags)
	}
	if m.partial {
		binary.BigEndian.PutUint16(t[field:], uint16(ip.PseudoSum(size)))
		pkt.Meta{Flags: pkt.NeedsChecksum, CsumStart: uint16(at), CsumOffset: uint16(field)}.Put(frame)
	} else if sum := encap.Checksum(t, ip.PseudoSum(size)); m.udp {
		encap.UDP(t).SetChecksum(sum)
	} else {
		encap.TCP(t).SetChecksum(sum)
	}
	return frame
}

// A port is a NAT table and the state of the sandbox behind it.
type port struct {
	t *testing.T
	*Table
	all     *Tables
	b       *roundRobin
	removed map[netip.Addr]bool // removed endpoints
	resets  [][]byte            // resets sent to the client
	lost    bool                // the removed endpoints are only lost
}

func newPort(t *testing.T, b *roundRobin) *port {
	all := NewTables()
	p := &port{t: t, Table: all.New("port"), all: all, b: b, removed: make(map[netip.Addr]bool)}
	t.Cleanup(func() {
		p.checkAccounts()
		p.Close()
		p.checkAccounts()
		if _, v := p.send(message{from: client4, to: service4, udp: true}); v != Pass {
			t.Errorf("a closed table gives the verdict %v, want Pass", v)
		}
		if _, listed := all.tables[p.Table]; listed {
			t.Error("a closed table is still listed")
		}
		if st := all.Stats(); st.Flows != 0 || st.UDP != 0 {
			t.Errorf("Stats after Close: %+v, want no flows", st)
		}
		for _, x := range b.backends {
			if x.opened != x.closed {
				t.Errorf("%s: %d connections opened, %d closed, want equal numbers", x.addr, x.opened, x.closed)
			}
		}
	})
	return p
}

// checkAccounts compares the table's counters with its contents.
func (p *port) checkAccounts() {
	type accounts struct{ live, udp, moved, entries, earlyBytes int }
	var found accounts
	counted := accounts{live: int(p.live.Load()), udp: int(p.udp.Load()), moved: int(p.moved.Load()), earlyBytes: p.fragments.earlyBytes}
	x := p.index.Load()
	x.each(func(f *flow) {
		counted.entries = x.entries
		found.live++
		found.entries++
		if p.find(&f.outKey) == f {
			found.entries++
		}
		if !f.outKey.IsTCP() {
			found.udp++
		}
		if f.backend == nil {
			found.moved++
		}
	})
	for _, e := range p.fragments.early {
		found.earlyBytes += len(e.frame)
	}
	if found != counted {
		p.t.Errorf("the table has %+v, and counts %+v", found, counted)
	}
}

func (p *port) Has(_ any, addr netip.Addr, _ string) (has, known bool) { return !p.removed[addr], true }

func (p *port) Resume(_ any, _, _ netip.Addr) Backend { return nil }

func (p *port) Reset(_ any, frame []byte) { p.resets = append(p.resets, slices.Clone(frame)) }

// parse returns the message in a frame and verifies its checksums.
func parse(t *testing.T, frame []byte) message {
	t.Helper()
	p, ok := locate(frame)
	if !ok || !p.HasPorts() {
		t.Fatalf("not a TCP or UDP packet: %x", frame)
	}
	if !p.Is6() && !encap.IPv4(p.Packet).ChecksumOK() {
		t.Errorf("wrong IPv4 header checksum")
	}
	ip, err := encap.ParseIP(p.Packet)
	if err != nil {
		t.Fatal(err)
	}
	src, dst, _ := p.Ports()
	m := message{from: netip.AddrPortFrom(ip.Src(), src), to: netip.AddrPortFrom(ip.Dst(), dst), partial: p.Partial}
	field := p.Transport + flowtrack.ChecksumOffset(p.Protocol)
	switch {
	case p.Partial:
		if got, want := binary.BigEndian.Uint16(p.Packet[field:]), uint16(ip.PseudoSum(len(ip.Payload()))); got != want {
			t.Errorf("partial checksum %04x, want %04x", got, want)
		}
	case p.MoreFragments:
	case !ip.TransportChecksumOK():
		t.Errorf("wrong transport checksum: %+v", m)
	}
	if m.udp = p.Protocol == encap.ProtocolUDP; !m.udp {
		m.flags, m.seq, m.ack = p.TCP().Flags(), p.TCP().Seq(), p.TCP().Ack()
	}
	return m
}

// send sends a message from the client to the VIP.
func (p *port) send(m message) (message, Verdict) {
	p.t.Helper()
	return p.out(m, p.b, false)
}

func (p *port) out(m message, b *roundRobin, known bool) (message, Verdict) {
	p.t.Helper()
	frame := m.frame()
	ip, err := encap.ParseIP(frame[pkt.MetaLen:])
	if err != nil {
		p.t.Fatal(err)
	}
	var balancer Balancer
	if b != nil {
		balancer = b
	}
	v := p.Out(frame, ip, balancer, known)
	return parse(p.t, frame), v
}

// sendDirect sends a message from the client to an endpoint.
func (p *port) sendDirect(m message) (message, Verdict) {
	p.t.Helper()
	return p.out(m, nil, true)
}

// answer delivers a message to the client.
func (p *port) answer(m message) (message, Verdict) {
	p.t.Helper()
	frame := m.frame()
	v := p.In(frame)
	return parse(p.t, frame), v
}

// job runs the only pending job.
func (p *port) job() (frame []byte, toClient bool) {
	p.t.Helper()
	select {
	case j := <-p.all.Jobs():
		if j.Owner() != "port" {
			p.t.Errorf("the job is for %v", j.Owner())
		}
		return j.Run()
	default:
		p.t.Fatal("no job is pending")
		return nil, false
	}
}

func (p *port) idle() {
	p.t.Helper()
	if n := len(p.all.jobs); n > 0 {
		p.t.Errorf("%d jobs are pending, want none", n)
	}
}

const (
	syn    = encap.TCPFlagSYN
	ack    = encap.TCPFlagACK
	fin    = encap.TCPFlagFIN
	rst    = encap.TCPFlagRST
	synAck = syn | ack
)

// connect opens a connection from the client's port. It returns both addresses as
// the backend sees them.
func (p *port) connect(client, service netip.AddrPort) (from, to netip.AddrPort) {
	p.t.Helper()
	isn := rand.Uint32()
	m, v := p.send(message{from: client, to: service, flags: syn, seq: isn})
	if v != Translated {
		p.t.Fatalf("SYN: verdict %v, want Translated", v)
	}
	a, v := p.answer(message{from: m.to, to: m.from, flags: synAck, ack: isn + 1})
	if v != Translated || a.from != service || a.to != client {
		p.t.Fatalf("SYN-ACK delivered as %+v: %v, want it from the service", a, v)
	}
	return m.from, m.to
}

func locate(frame []byte) (p packet, ok bool) {
	ok = p.locate(frame)
	return p, ok
}
