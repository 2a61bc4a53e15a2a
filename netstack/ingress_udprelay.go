package netstack

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"time"

	"github.com/ovnd/ovnd/internal/netutil/drops"
	"github.com/ovnd/ovnd/internal/netutil/udpflow"
	"github.com/ovnd/ovnd/internal/netutil/udprelay"
	"github.com/ovnd/ovnd/internal/traffic/flowlog"
	"github.com/ovnd/ovnd/internal/util/budget"
)

const (
	maxRelayFlows    = 4096 // per published port and address
	relayDialTimeout = time.Second
	// handoverPause is the time between reads while a deadline has stopped them for an upgrade.
	handoverPause = 10 * time.Millisecond
	// relayBuffer is the receive buffer of a published port in bytes, if net.core.rmem_max allows it.
	// Linux's default holds three of the largest datagrams.
	relayBuffer = 1 << 20
)

// A udpRelay forwards the datagrams that arrive at one UDP socket of the host. It has
// one flow per client port.
type udpRelay struct {
	port  *hostPort
	conn  *net.UDPConn
	flows *udprelay.Relay[relayKey, *relayFlow]
}

// A relayKey identifies a flow by the client's address and the address of the machine
// that it sends to.
type relayKey struct {
	client netip.AddrPort
	local  localAddr
}

// A relayFlow is one flow, with its counter in the flow log.
type relayFlow struct {
	udprelay.Flow
	client  netip.AddrPort
	counter *flowlog.Conn // may be nil
}

func newUDPRelay(h *hostPort, c *net.UDPConn) *udpRelay {
	_ = c.SetReadBuffer(relayBuffer) // it fails if the port is closed already
	if raw, err := c.SyscallConn(); err == nil {
		setDF(raw, false)
	}
	limits := udpflow.Config[relayKey]{Limit: maxRelayFlows, ClientOf: func(k relayKey) netip.Addr { return k.client.Addr() }}
	return &udpRelay{port: h, conn: c, flows: udprelay.New[relayKey, *relayFlow](h.ctx, limits, h.drops)}
}

// run forwards datagrams until the socket is closed.
func (r *udpRelay) run() {
	defer r.flows.Close()
	buf, oob := new([maxDatagram]byte), new([maxPacketInfo]byte)
	for {
		n, info, _, client, err := r.conn.ReadMsgUDPAddrPort(buf[:], oob[:])
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if errors.Is(err, os.ErrDeadlineExceeded) {
			time.Sleep(handoverPause)
			continue
		}
		if err != nil {
			continue // an ICMP error for an earlier answer
		}
		r.forward(relayKey{client, parsePacketInfo(oob[:info])}, buf[:n])
	}
}

// forward sends a client's datagram. If its flow has just ended, or its backend has refused an earlier
// datagram, a new flow takes it.
func (r *udpRelay) forward(key relayKey, datagram []byte) {
	if len(datagram) > udprelay.MaxDatagram4 {
		r.port.drops.Add(drops.Oversize, 1)
		return
	}
	for range 2 {
		f, err := r.flows.Flow(key, func() (*relayFlow, error) { return r.open(key) })
		if err != nil {
			r.refuse(key, err)
			return
		}
		f.counter.Count(len(datagram))
		if f.Send(datagram) == nil {
			return
		}
	}
	r.port.drops.Add(drops.PublishedUnserved, 1)
}

// refuse counts a datagram for which no flow could be opened.
func (r *udpRelay) refuse(key relayKey, err error) {
	switch {
	case errors.Is(err, errDenied):
		r.port.drops.Add(drops.PublishedDenied, 1)
	case errors.Is(err, udpflow.ErrFull):
		r.port.drops.Add(drops.PublishedFlowsFull, 1)
	case budget.IsShortage(err):
		r.port.drops.Add(drops.PublishedShortage, 1)
	default:
		r.port.drops.Add(drops.PublishedUnserved, 1)
		r.port.log.Debug("datagram to a published port dropped", "client", key.client, "error", err)
	}
}

// open connects a client to a backend. That waits only just after an upgrade, when no client has one.
func (r *udpRelay) open(key relayKey) (*relayFlow, error) {
	if err := budget.Published.AdmitMemory(); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(r.port.ctx, relayDialTimeout)
	defer cancel()
	far, counter, err := r.port.connect(ctx, key.client)
	if err != nil {
		return nil, err
	}
	source := key.local.packetInfo()
	answer := func(datagram []byte) {
		counter.Count(len(datagram))
		if _, _, err := r.conn.WriteMsgUDPAddrPort(datagram, source, key.client); err != nil {
			r.port.drops.Add(drops.PublishedAnswer, 1)
		}
	}
	return &relayFlow{udprelay.Flow{Conn: far, Answer: answer, Ended: counter.Close, Fragile: true}, key.client, counter}, nil
}
