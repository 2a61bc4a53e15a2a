package inline

import (
	"bytes"
	"errors"
	"net/netip"
	"testing"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/waiter"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/netstack/stacklink"
)

// A peer sends single segments to a stack that accepts port 80 and refuses others.
type peer struct {
	t       *testing.T
	link    *stacklink.Link
	ep      *tcp.Endpoint
	answers chan header.TCP
}

var clientAddr, serverAddr = netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("10.0.0.2")

func newPeer(t *testing.T) *peer {
	p := &peer{t: t, answers: make(chan header.TCP, 64)}
	p.link = stacklink.NewLink(1500, func(frames [][]byte) { p.answers <- bytes.Clone(frames[0][pkt.MetaLen+encap.IPv4HeaderLen:]) })
	s := stack.New(stack.Options{
		NetworkProtocols: []stack.NetworkProtocolFactory{ipv4.NewProtocol}, TransportProtocols: []stack.TransportProtocolFactory{tcp.NewProtocol},
	})
	t.Cleanup(s.Destroy)
	l, err := NewListener(s, 1<<16)
	if err := errors.Join(err, stacklink.Configure(s, p.link), stacklink.AddAddr(s, serverAddr, true)); err != nil {
		t.Fatal(err)
	}
	s.SetTransportProtocolHandler(tcp.ProtocolNumber, func(id stack.TransportEndpointID, syn *stack.PacketBuffer) bool {
		if id.LocalPort != 80 {
			l.Refuse(id, syn)
			return true
		}
		p.ep, _ = l.Accept(id, syn, new(waiter.Queue))
		if _, err := l.Accept(id, syn, new(waiter.Queue)); err == nil {
			t.Error("a SYN was accepted twice")
		}
		return true
	})
	return p
}

func (p *peer) send(port uint16, flags header.TCPFlags, seq, ack uint32) {
	frame := make([]byte, pkt.MetaLen+encap.IPv4HeaderLen+encap.TCPHeaderLen)
	pkt.Meta{Flags: pkt.DataValid}.Put(frame)
	segment := encap.PutIPv4(frame[pkt.MetaLen:], clientAddr, serverAddr, encap.ProtocolTCP, encap.TCPHeaderLen).Payload()
	header.TCP(segment).Encode(&header.TCPFields{SrcPort: 1, DstPort: port, SeqNum: seq, AckNum: ack, DataOffset: encap.TCPHeaderLen, Flags: flags, WindowSize: 1000})
	p.link.Deliver(frame, 1)
}

func (p *peer) wantState(want tcp.EndpointState) {
	p.t.Helper()
	if got := p.ep.EndpointState(); got != want {
		p.t.Fatalf("state %v, want %v", got, want)
	}
}

func TestSegmentsTakeEffectAtOnce(t *testing.T) {
	p := newPeer(t)
	p.send(81, header.TCPFlagSyn, 0, 0)
	if len(p.answers) != 1 || !(<-p.answers).Flags().Contains(header.TCPFlagRst) {
		t.Fatal("a refused SYN gets no reset")
	}
	p.send(80, header.TCPFlagSyn, 0, 0)
	p.wantState(tcp.StateSynRecv)
	defer p.ep.Close()
	first := (<-p.answers).SequenceNumber()
	Process(p.ep, func() { p.send(80, header.TCPFlagAck, 1, first+1) })
	p.wantState(tcp.StateEstablished)
	p.ep.Shutdown(tcpip.ShutdownWrite)
	for range 2 {
		Process(p.ep, func() { p.send(80, header.TCPFlagAck|header.TCPFlagFin, 1, first+2) })
		p.wantState(tcp.StateTimeWait)
	}
	EndTimeWait(p.ep)
	p.wantState(tcp.StateClose)
}
