package userstack

import (
	"context"
	"errors"
	"net/netip"
	"syscall"

	"github.com/ovnd/ovnd/internal/host/neterr"
	"github.com/ovnd/ovnd/internal/udp/datagram"
	"github.com/ovnd/ovnd/internal/udp/udpflow"
	"github.com/ovnd/ovnd/netstack/stacklink"
)

// A flowKey identifies the datagrams between one port of a client and a forwarded port.
type flowKey struct{ client, port netip.AddrPort }

// The clients of a published port share the address of their node, so a client's address has no limit of its own.
var flowLimits = udpflow.Config[flowKey]{PortOf: func(k flowKey) netip.AddrPort { return k.port }}

// openFlowOf returns the forwarded flow of a datagram, or nil.
func (s *Stack) openFlowOf(d stacklink.Datagram) datagram.Receiver {
	if f := s.forwarder.Load(); f != nil {
		if flow, ok := f.flows.Get(flowKey{d.From, d.To}); ok {
			return flow
		}
	}
	return nil
}

// handleUDP handles the first datagram of a flow, and fragmented datagrams.
func (f *forwarder) handleUDP(d stacklink.Datagram) {
	flow, err := f.flows.Flow(flowKey{d.From, d.To}, func() (*udpflow.RelayFlow, error) {
		client, port := d.From, d.To.Port()
		report := func(err error) { // a load balancer moves the flow when it learns that the port is closed
			if neterr.Is(err, syscall.ECONNREFUSED) {
				f.stack.udp.Refuse(client, netip.AddrPortFrom(f.stack.addr, port))
			}
		}
		return &udpflow.RelayFlow{
			Dial:   func(ctx context.Context) (udpflow.Conn, error) { return f.dialPort(ctx, "udp", port) },
			Client: f.stack.udp.To(d.To, d.From), AnswerLost: f.lost, Report: report,
			Lost: func(r datagram.Run, err error) { f.lost(r, err); report(err) },
		}, nil
	})
	if err != nil {
		f.lost(d.Run, err)
		return
	}
	datagram.Deliver(flow, d.Run)
}

func (f *forwarder) lost(r datagram.Run, err error) {
	if errors.Is(err, udpflow.ErrFull) {
		f.overLimit.Add(uint64(r.Count()))
	} else {
		f.failed.Add(uint64(r.Count()))
	}
}
