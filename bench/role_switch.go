package bench

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"

	"github.com/ovnd/ovnd/bench/traffic"
	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/dataplane/lan"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/packet/ip6"
	"github.com/ovnd/ovnd/netstack"
)

// A switchSpec configures a data plane of ovnd.
type switchSpec struct {
	Underlay netip.AddrPort `json:"underlay"`
	MTU      int            `json:"mtu"`               // inner MTU in bytes
	Workers  int            `json:"workers,omitempty"` // 0: the data plane's default
	Subnet   netip.Prefix   `json:"subnet"`
	// Endpoints are the endpoints of the network. The TUN descriptors of local ones
	// are inherited from descriptor 3 on, in this order, Queues for each.
	Endpoints []switchEndpoint `json:"endpoints"`
	Queues    int              `json:"queues"`
	// Sockets, if valid, is the local endpoint whose sandbox provides sockets. Their
	// descriptor follows those of the queues.
	Sockets netip.Addr `json:"sockets,omitzero"`
	VIP     *vipSpec   `json:"vip,omitempty"` // nil: no balancer
	// Gateway, if valid, makes the network a star around a gateway that opens
	// connections from the host.
	Gateway netip.Addr `json:"gateway,omitzero"`
	// ListedSink, if valid, is the only host that the gateway's sandbox may reach.
	ListedSink netip.Addr `json:"listed_sink,omitzero"`
	Host       *hostSpec  `json:"host,omitempty"`  // nil: no endpoint without a device
	Rules      *rulesSpec `json:"rules,omitempty"` // nil: no port has rules
	// Multicast gives the network multicast. The other nodes get the datagrams of all groups.
	Multicast bool `json:"multicast,omitempty"`
	// KeepClients shows the clients of published ports to the endpoints.
	KeepClients bool `json:"keep_clients,omitempty"`
	// Flows, if not empty, is the directory of the flow log.
	Flows string `json:"flows,omitempty"`
	// Sealed, if not nil, makes the network encrypted.
	Sealed *sealedSpec `json:"sealed,omitempty"`
	// NAT lies between this node and the others; they have addresses made from their IDs.
	NAT bool `json:"nat,omitempty"`
	// Roaming, with NAT, sends to the address from which a node was last heard.
	Roaming bool `json:"roaming,omitempty"`
	// DetourPort, with NAT, is the UDP port of its detour.
	DetourPort uint16 `json:"detour_port,omitempty"`
	// OnlyTCP, with NAT, sends all packets via the relay over TCP.
	OnlyTCP bool `json:"only_tcp,omitempty"`
	// At most one of these makes the data plane a guest's, or its manager's.
	Guest   *guestSpec   `json:"guest,omitempty"`
	Manager *managerSpec `json:"manager,omitempty"`
}

type switchEndpoint struct {
	Addr  netip.Addr `json:"addr"`
	VTEP  netip.Addr `json:"vtep"`
	Local bool       `json:"local,omitempty"`
	Owner string     `json:"owner,omitempty"` // node ID, on an encrypted network
}

// firstFile is the descriptor number of the first inherited file.
const firstFile = 3

// A switchRole runs ovnd's data plane with a snapshot that does not change.
type switchRole struct {
	spec   switchSpec
	sealer *sealer // nil: not encrypted
	local  netstack.LocalSockets
	flows  *flowlog.Log // nil: off
	buffer int          // of its sockets, in bytes; 0: the default
}

func (r *switchRole) run(ctx context.Context, ready func()) error {
	cfg := dataplane.Config{Underlay: r.spec.Underlay, NoUnderlay: r.spec.Guest != nil, Workers: r.spec.Workers}
	cfg.RecvBuffer = min(r.buffer, drops.ReceiveBuffer) // it adapts to what it gets at its start
	snap := r.spec.snapshot()
	if r.spec.VIP != nil {
		r.spec.VIP.addTo(snap)
	}
	if r.spec.Sealed != nil {
		sealer, err := newSealer(r.spec.Sealed)
		if err != nil {
			return err
		}
		if err := sealer.seal(snap, r.spec.owners()); err != nil {
			return err
		}
		r.sealer, cfg.Sessions = sealer, sealer.engine
		if r.spec.NAT {
			cfg.Traversal, sealer.crosses, sealer.roaming = sealer, true, r.spec.Roaming
			sealer.detour.port = r.spec.DetourPort
		}
		if r.spec.OnlyTCP {
			sealer.useRelay()
		}
	}
	sw, err := dataplane.New(cfg)
	if err != nil {
		return err
	}
	sw.SetNetwork(snap)
	if r.spec.Flows != "" {
		r.flows = flowlog.New(r.spec.Flows, 0)
		go r.flows.Run(ctx)
	}
	if r.spec.Rules != nil {
		err = r.spec.Rules.enforce(ctx, sw, snap)
	}
	if err == nil {
		err = r.addPorts(sw, snap)
	}
	if err != nil {
		sw.Close()
		return err
	}
	serve := func(ctx context.Context) error { return r.serve(ctx, sw, snap, ready) }
	if r.sealer == nil {
		return serve(ctx)
	}
	r.sealer.sw = sw
	return r.sealer.run(ctx, serve)
}

// serve runs the data plane, and its network stack if it has one.
func (r *switchRole) serve(ctx context.Context, sw *dataplane.Switch, snap *directory.Snapshot, ready func()) error {
	switch {
	case r.spec.VIP != nil:
		return r.spec.VIP.run(ctx, sw, snap, r.local, ready)
	case r.spec.Host != nil:
		return r.spec.Host.run(ctx, sw, snap, r.local, ready)
	case r.spec.Guest != nil:
		return r.spec.Guest.run(ctx, sw, snap, ready)
	case r.spec.Manager != nil:
		return r.spec.Manager.run(ctx, sw, snap, ready)
	case r.spec.Gateway.IsValid():
		return r.spec.runGateway(ctx, sw, snap, ready)
	}
	ready()
	return sw.Run(ctx)
}

func (r *switchRole) do(_ context.Context, args []string) (reply, error) {
	if r.sealer == nil {
		return reply{}, errors.New("the data plane has no encrypted network")
	}
	return r.sealer.do(args)
}

// addPorts adds the ports of the inherited devices, and receives the descriptor for
// sockets.
func (r *switchRole) addPorts(sw *dataplane.Switch, snap *directory.Snapshot) error {
	file := uintptr(firstFile)
	for _, e := range r.spec.Endpoints {
		if !e.Local {
			continue
		}
		queues := make([]*os.File, 0, r.spec.Queues)
		for range r.spec.Queues {
			queues = append(queues, os.NewFile(file, "tun"))
			file++
		}
		addrs := []netip.Addr{e.Addr}
		if r.spec.Gateway.IsValid() {
			addrs = append(addrs, ip6.OnBridge(e.Addr))
		}
		_, err := sw.AddPort(dataplane.PortConfig{
			NetworkID: snap.ID, EndpointID: e.Addr.String(), Name: e.Addr.String(),
			Addrs: addrs, MAC: encap.EndpointMAC(e.Addr),
			Queues: queues, MTU: r.spec.MTU, Meter: r.meter(snap, e), Host: r.spec.hostOf(e),
		})
		if err != nil {
			return fmt.Errorf("port %s: %w", e.Addr, err)
		}
	}
	if r.spec.Sockets.IsValid() {
		pool, err := receiveSockets(os.NewFile(file, "sockets"))
		if err != nil {
			return err
		}
		r.local = localTo(r.spec.Sockets, pool)
	}
	return nil
}

// hostOf returns nil unless the endpoint sees the clients of published ports. Those are on loopback, so they appear as
// the gateway, as on a node.
func (s switchSpec) hostOf(e switchEndpoint) *lan.Host {
	if !s.KeepClients {
		return nil
	}
	host := new(lan.Host)
	host.SetProfile(lan.Profile{Ingress: e.Addr, ShowClient: func(uint8, netip.Addr, netip.AddrPort) (_, _ netip.Addr) { return innerGateway, e.Addr }})
	return host
}

func (*switchRole) counters() traffic.Counters { return traffic.Counters{} }

// owners returns the node IDs of the endpoints' nodes.
func (s switchSpec) owners() map[netip.Addr]string {
	out := make(map[netip.Addr]string)
	for _, e := range s.Endpoints {
		out[e.Addr] = e.Owner
	}
	return out
}

// snapshot returns the network that the specification describes.
func (s switchSpec) snapshot() *directory.Snapshot {
	snap := &directory.Snapshot{
		Version: 1, ID: benchNetwork, Name: benchNetwork, VNI: benchVNI, MTU: s.MTU,
		Subnets: []directory.Subnet{{Prefix: s.Subnet, Gateway: s.Gateway}},
		Peers:   make(map[netip.Addr]string),
	}
	if s.Gateway.IsValid() {
		snap.VNI = 0 // a star network is not sent over the underlay
	}
	for _, e := range s.Endpoints {
		snap.Peers[e.VTEP] = e.VTEP.String()
		snap.Endpoints = snap.Endpoints.With(e.Addr, &directory.Endpoint{
			ID: e.Addr.String(), Addr: e.Addr, MAC: encap.EndpointMAC(e.Addr), VTEP: e.VTEP,
		})
	}
	if s.KeepClients {
		snap.Endpoints.At(innerLB).NamesClients = true
		snap.Endpoints.At(inner[1]).ClientAddress = directory.ClientAddressKeep
	}
	if s.Multicast {
		snap.Multicast, snap.Identities = true, make(map[string]directory.Identity)
		for vtep, name := range snap.Peers {
			snap.Identities[name] = directory.Identity{Name: name, VTEP: vtep, Features: directory.OwnFeatures}
		}
	}
	return snap
}
