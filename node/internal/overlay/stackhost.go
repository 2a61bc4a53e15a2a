package overlay

import (
	"context"
	"errors"
	"fmt"
	"net/netip"

	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy/access"
	"github.com/ovnd/ovnd/internal/policy/fault"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
	"github.com/ovnd/ovnd/netstack"
	"github.com/ovnd/ovnd/node/internal/subsystem"
)

// A PortTarget returns the address of this machine to which connections to an
// endpoint's port are forwarded; ok is false if the port is closed.
type PortTarget func(p directory.Protocol, port uint16) (to netip.AddrPort, ok bool)

// A StackHost is an endpoint without a TUN device: a network stack in this process that
// is connected to a port of the switch.
type StackHost struct {
	*netstack.Host
	wire      stackWire
	stack     *subsystem.Subsystem
	networkID string
	rules     *access.Enforcer
	flows     *flowlog.Log   // may be nil
	owner     *flowlog.Owner // nil without flows
}

// A HostConfig describes the endpoint of a StackHost.
type HostConfig struct {
	NetworkID, EndpointID, Name string
	Addr                        netip.Prefix
	MTU                         int
	Target                      PortTarget         // nil: all ports are closed
	Refused                     func(port uint16)  // is called when a connection was refused; may be nil
	Owner                       *flowlog.Owner     // for the flow log; nil: its connections are not logged
	Clients                     *clientaddr.Source // where the clients of Target appear to come from; may be nil
}

// StartHost connects a new network stack to the switch.
func (m *Membership) StartHost(cfg HostConfig) (*StackHost, error) {
	m.wake()
	h := &StackHost{networkID: cfg.NetworkID, rules: m.rules}
	port := dataplane.StackPortConfig{
		NetworkID: cfg.NetworkID, EndpointID: cfg.EndpointID, Name: cfg.Name, MAC: encap.EndpointMAC(cfg.Addr.Addr()),
		Addrs: []netip.Addr{cfg.Addr.Addr()}, MTU: cfg.MTU,
	}
	var dialedLocal func(netip.AddrPort, error) *flowlog.Conn
	if m.flows != nil && cfg.Owner != nil {
		h.flows, h.owner = m.flows, cfg.Owner
		port.Meter = m.Meter(cfg.NetworkID, cfg.Addr.Addr(), cfg.Owner)
		dialedLocal = m.localCounter(cfg.NetworkID, cfg.Addr.Addr(), cfg.Owner)
	}
	var err error
	h.Host, err = netstack.NewHost(netstack.HostConfig{
		Addr: cfg.Addr, MTU: cfg.MTU, Send: h.wire.send, Poll: m.sw.Poll, Target: cfg.Target, Refused: cfg.Refused, Clients: cfg.Clients, Log: m.log, Drops: m.drops,
		Local: m.sockets.from(m.log, &bypassSource{networkID: cfg.NetworkID, sw: m.sw, wire: &h.wire, rules: m.rules}), DialedLocal: dialedLocal,
	})
	if err != nil {
		return nil, fmt.Errorf("endpoint %s: %w", cfg.Name, err)
	}
	h.stack = subsystem.Start(context.Background(), "endpoint "+cfg.Name, h.Run)
	port.Deliver, port.Batch = h.Deliver, h
	port.Sandbox = hostSandbox{h.Host, fault.NamesOf(cfg.Name, "")}
	if err := h.wire.connect(m.sw, port); err != nil {
		return nil, errors.Join(fmt.Errorf("endpoint %s: %w", cfg.Name, err), h.stack.Stop(stackTimeout))
	}
	return h, nil
}

// Explain names the rule that refuses the host's flows to an address, or returns "".
func (h *StackHost) Explain(_ context.Context, protocol uint8, to netip.AddrPort) string {
	return h.rules.Explain(h.networkID, protocol, h.Addr(), to)
}

// Close implements [io.Closer]. It resets open connections.
func (h *StackHost) Close() error {
	// The stack first: its last packets, resets, leave through the port.
	return errors.Join(h.stack.Stop(stackTimeout), h.wire.close())
}
