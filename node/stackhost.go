package node

import (
	"context"
	"errors"
	"fmt"
	"net/netip"

	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/discovery/directory"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/netstack"
)

// A portTarget returns the address of this machine to which connections to an
// endpoint's port are forwarded; ok is false if the port is closed.
type portTarget func(p directory.Protocol, port uint16) (to netip.AddrPort, ok bool)

// A stackHost is an endpoint without a TUN device: a network stack in this process that
// is connected to a port of the switch.
type stackHost struct {
	*netstack.Host
	wire  stackWire
	stack *subsystem
}

// A hostConfig describes the endpoint of a stackHost.
type hostConfig struct {
	networkID, endpointID, name string
	addr                        netip.Prefix
	mtu                         int
	target                      portTarget        // nil: all ports are closed
	refused                     func(port uint16) // is called when a connection was refused; may be nil
}

// startHost connects a new network stack to the switch.
func (m *member) startHost(cfg hostConfig) (*stackHost, error) {
	h := &stackHost{}
	var err error
	h.Host, err = netstack.NewHost(netstack.HostConfig{
		Addr: cfg.addr, MTU: cfg.mtu, Send: h.wire.send, Target: cfg.target, Refused: cfg.refused, Log: m.log, Drops: m.drops,
		Local: m.sockets.from(m.log, cfg.networkID, m.sw, &h.wire),
	})
	if err != nil {
		return nil, fmt.Errorf("endpoint %s: %w", cfg.name, err)
	}
	h.stack = startSubsystem(context.Background(), "endpoint "+cfg.name, h.Run)
	err = h.wire.connect(m.sw, dataplane.StackPortConfig{
		NetworkID: cfg.networkID, EndpointID: cfg.endpointID, Name: cfg.name, MAC: encap.EndpointMAC(cfg.addr.Addr()),
		Addrs: []netip.Addr{cfg.addr.Addr()}, MTU: cfg.mtu, Deliver: h.Deliver,
	})
	if err != nil {
		return nil, errors.Join(fmt.Errorf("endpoint %s: %w", cfg.name, err), h.stack.stop(stackTimeout))
	}
	return h, nil
}

// Close implements [io.Closer]. It resets open connections.
func (h *stackHost) Close() error {
	// The stack first: its last packets, resets, leave through the port.
	return errors.Join(h.stack.stop(stackTimeout), h.wire.close())
}
