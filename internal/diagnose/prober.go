package diagnose

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/guest/endpoint"
	"github.com/ovnd/ovnd/internal/host/neterr"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// This file tries a connection from a task or a guest, and records what happens at each address.

const (
	// A manager waits for the sum of these three: see traceTimeout in api.
	lookupTimeout = 5 * time.Second
	dialTimeout   = 5 * time.Second // the first SYN and two more
	pingTimeout   = 5 * time.Second
	// datagramTimeout limits the wait for the answer to a datagram, or its ICMP error.
	datagramTimeout = 1500 * time.Millisecond
	// maxAttempts limits the addresses that are tried, all at once.
	maxAttempts = 32
)

// A Prober tries connections from one source: a task, a container or a guest.
type Prober struct {
	// Endpoint resolves names on the source's networks, and connects there. If Sandbox is nil, it also connects to outside hosts.
	Endpoint *endpoint.Endpoint
	Sandbox  *Sandbox
	// Announce tells the flow log that the next flow to an address is a probe. It may be nil.
	Announce func(ctx context.Context, protocol uint8, to netip.AddrPort)
	// Ping measures the path from the source's machine.
	Ping func(context.Context, types.PingRequest) (types.PingResponse, error)
	// VTEP is the address of the source's node, and Hostnames has the nodes' names by VTEP. A guest has neither.
	VTEP      netip.Addr
	Hostnames map[netip.Addr]string
	DataPort  uint16 // of the swarm; 0 on a guest
	// Faults returns the faults that apply to a flow of the source. It may be nil.
	Faults func(networkID string, protocol uint8, to netip.AddrPort) []types.FaultRequest
}

// A Sandbox is a source with its own routes and resolver.
type Sandbox struct {
	// Hosts returns the addresses of a name in /etc/hosts.
	Hosts func(name string) []netip.Addr
	// Lookup asks the sandbox's resolver.
	Lookup func(ctx context.Context, name string) ([]netip.Addr, error)
	Dial   func(ctx context.Context, network string, to netip.AddrPort) (net.Conn, error)
	// Internal is set if it has no route to the outside.
	Internal bool
	// Unlisted returns the sandbox's allowlist if the list lacks the request's host, which has resolved to addrs. It may be nil.
	Unlisted func(req types.CheckRequest, addrs []netip.Addr) *Unlisted
	// Done is called at the end of a trace. It may be nil.
	Done func()
}

// A SourceError is a dial's error that says nothing about the destination, because no packet was sent.
type SourceError struct{ Err error }

func (e SourceError) Error() string { return e.Err.Error() }

// Trace tries the connection of a request. It fails only if the source cannot try.
func (s *Prober) Trace(ctx context.Context, req types.CheckRequest) (*Trace, error) {
	if s.Sandbox != nil && s.Sandbox.Done != nil {
		defer s.Sandbox.Done()
	}
	t := new(Trace)
	target, err := s.resolve(ctx, req.Host, t)
	if err != nil {
		return nil, err
	}
	t.Addrs = slices.SortedFunc(slices.Values(target.Addrs), netip.Addr.Compare)
	endpoints := endpointsBehind(target.Network, t)
	t.Untried = max(0, len(endpoints)-maxAttempts)
	t.Addrs, endpoints = t.Addrs[:min(len(t.Addrs), maxAttempts)], endpoints[:len(endpoints)-t.Untried]
	if target.Network != nil {
		t.Network, t.NetworkID = target.Network.Name, target.Network.ID
	}
	if target.Network == nil && s.Sandbox != nil && s.Sandbox.Unlisted != nil {
		t.Unlisted = s.Sandbox.Unlisted(req, t.Addrs)
	}
	for _, ep := range endpoints {
		t.Attempts = append(t.Attempts, s.attemptAt(target.Network, ep))
	}
	s.noteFaults(req, t)
	if err := s.tryAll(ctx, req, t); err != nil {
		return nil, err
	}
	s.pingAll(ctx, t)
	return t, ctx.Err()
}

// noteFaults records in t the faults that will apply to the attempts.
func (s *Prober) noteFaults(req types.CheckRequest, t *Trace) {
	if s.Faults == nil {
		return
	}
	protocol := ProtocolOf(req.Protocol)
	for i := range t.Attempts {
		a := &t.Attempts[i]
		a.Faults = s.Faults(t.NetworkID, protocol, netip.AddrPortFrom(a.Addr, req.Port))
	}
}

// resolve resolves a name as the source would, and records the source's networks and the lookup's problems in t. The
// target has no addresses if the name is unknown or has no ready task.
func (s *Prober) resolve(ctx context.Context, name string, t *Trace) (endpoint.Target, error) {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	snaps, err := s.Endpoint.Networks.Snapshots(ctx)
	if err != nil {
		return endpoint.Target{}, err
	}
	t.Networks = endpoint.NetworkNames(snaps)
	if s.Sandbox != nil {
		t.Internal = s.Sandbox.Internal
		if addrs := s.Sandbox.Hosts(name); len(addrs) > 0 {
			return targetOf(snaps, addrs), nil
		}
	}
	e := *s.Endpoint
	e.Warn = func(text string) { t.Ambiguity = text }
	target, err := e.Locate(ctx, name)
	if err == nil || target.Network != nil {
		return target, nil
	}
	for _, snap := range snaps { // DNS knows a task only with its ID
		if ep := endpoint.TaskNamed(snap, name); ep != nil && ep.ServiceID != "" {
			return endpoint.Target{Network: snap, Addrs: []netip.Addr{ep.Addr}}, nil
		}
	}
	var addrs []netip.Addr
	if s.Sandbox != nil {
		addrs, err = s.Sandbox.locate(ctx, name)
	}
	return targetOf(snaps, addrs), noteLookup(t, err)
}

func (s *Sandbox) locate(ctx context.Context, name string) ([]netip.Addr, error) {
	if addr, err := netip.ParseAddr(name); err == nil {
		return []netip.Addr{addr.Unmap()}, nil
	}
	return s.Lookup(ctx, name)
}

// noteLookup records the error of an outside lookup in t, and returns the error if it is a [SourceError].
func noteLookup(t *Trace, err error) error {
	if own, ok := errors.AsType[SourceError](err); ok {
		return own
	}
	dns, isDNS := errors.AsType[*net.DNSError](err)
	switch {
	case errors.Is(err, neterr.ErrForbidden):
		t.Internal = true
	case isDNS && !dns.IsNotFound && !t.Internal:
		t.Resolver = dns.Err
	}
	return nil
}

// targetOf returns the target for addrs, with the network that contains the first address.
func targetOf(snaps []*directory.Snapshot, addrs []netip.Addr) endpoint.Target {
	for _, snap := range snaps {
		if len(addrs) > 0 && snap.Contains(addrs[0]) {
			return endpoint.Target{Network: snap, Addrs: slices.DeleteFunc(addrs, func(a netip.Addr) bool { return !snap.Contains(a) })}
		}
	}
	return endpoint.Target{Addrs: addrs}
}

// endpointsBehind returns the endpoints to which the trace's addresses lead, and notes their service and its VIP.
// snap is nil for addresses outside.
func endpointsBehind(snap *directory.Snapshot, t *Trace) (list []*directory.Endpoint) {
	for _, addr := range t.Addrs {
		switch addr = addr.Unmap(); {
		case snap != nil && snap.VIPs.At(addr) != nil:
			service := snap.VIPs.At(addr)
			t.Service, t.VIP = service.Name, &Attempt{Addr: addr}
			list = append(list, service.Backends...)
		case snap != nil && snap.Endpoints.At(addr) != nil:
			list = append(list, snap.Endpoints.At(addr))
		default:
			list = append(list, &directory.Endpoint{Addr: addr}) // outside, behind an external VTEP, or unused
		}
	}
	return list
}

func (s *Prober) attemptAt(snap *directory.Snapshot, ep *directory.Endpoint) Attempt {
	a := Attempt{Addr: ep.Addr, Name: ep.Name, Local: ep.SandboxID != ""}
	if snap != nil && ep.Name == "" {
		a.Devices = s.devicesFor(snap, ep.Addr)
	}
	if s.VTEP.IsValid() && ep.VTEP.IsValid() {
		a.Node, a.Local = s.Hostnames[ep.VTEP], ep.VTEP == s.VTEP
		if a.Node == "" {
			a.Node = ep.VTEP.String()
		}
	}
	return a
}

// devicesFor describes the external VXLAN device that was given an address, or else those that learn addresses.
func (s *Prober) devicesFor(snap *directory.Snapshot, addr netip.Addr) (devices []string) {
	for _, v := range snap.StaticVTEPs {
		if v.Addr == addr {
			return []string{v.Describe(s.DataPort, snap.VNI)}
		}
		if v.Learn {
			devices = append(devices, v.Describe(s.DataPort, snap.VNI))
		}
	}
	return devices
}
