package userstack

import (
	"context"
	"errors"
	"net/netip"

	"gvisor.dev/gvisor/pkg/tcpip/transport/udp"
	"gvisor.dev/gvisor/pkg/waiter"

	"github.com/ovnd/ovnd/internal/netutil/udpflow"
	"github.com/ovnd/ovnd/internal/netutil/udprelay"
)

// maxFlows limits forwarded UDP flows. A new flow evicts an idle one.
const maxFlows = 512

type flowKey struct {
	client netip.AddrPort
	port   uint16
}

// A flow relays the datagrams between one port of a client and a forwarded port.
type flow struct {
	udprelay.Flow
	client *UDPConn
}

// Close implements [udpflow.Flow].
func (w *flow) Close() {
	w.Flow.Close()
	w.client.abort()
}

// handleUDP opens a flow for its first datagram. Later ones arrive at the flow's socket.
func (f *forwarder) handleUDP(r *udp.ForwarderRequest) (handled bool) {
	var isNew bool
	w, err := f.flows.Flow(flowKey{remoteOf(r.ID()), r.ID().LocalPort}, func() (*flow, error) {
		client, err := f.acceptUDP(r)
		if err != nil {
			return nil, err
		}
		isNew = true
		return f.newFlow(client, r.ID().LocalPort), nil
	})
	switch {
	case isNew:
		f.stack.start(func() { w.SendFrom(w.client) })
	case errors.Is(err, udpflow.ErrFull):
		f.overLimit.Add(1)
	default:
		f.failed.Add(1)
	}
	return true
}

func (f *forwarder) newFlow(client *UDPConn, port uint16) *flow {
	return &flow{client: client, Flow: udprelay.Flow{
		Dial: func(ctx context.Context) (udprelay.Conn, error) { return f.dialPort(ctx, "udp", port) },
		Lost: func([]byte, error) { f.failed.Add(1) },
		Answer: func(datagram []byte) {
			if _, err := client.Write(datagram); err != nil {
				f.failed.Add(1)
			}
		},
	}}
}

func (f *forwarder) acceptUDP(r *udp.ForwarderRequest) (*UDPConn, error) {
	queue := &waiter.Queue{}
	ep, terr := r.CreateEndpoint(queue)
	if terr != nil {
		return nil, syscallError("accept", terr)
	}
	k, err := f.stack.adopt("udp", ep, queue)
	if err != nil {
		return nil, err
	}
	k.setAddrs(remoteOf(r.ID()))
	return &UDPConn{k}, nil
}
