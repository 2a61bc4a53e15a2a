package overlay

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/v2/daemon/server/swarmbackend"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/crypto/swarmtest"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/cluster"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/guest/guesttest"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/wakeup"
	"github.com/ovnd/ovnd/node/config"
)

// The networks of all test swarms.
var (
	ingressNet = model.Network{ID: "id0", Name: "ingress", VNI: 4096, Ingress: true, Subnets: []directory.Subnet{{Prefix: prefix("10.0.0.0/24")}}}
	plainNet   = model.Network{ID: "id1", Name: "plain", VNI: 4097, Subnets: []directory.Subnet{{Prefix: prefix("10.0.1.0/24")}}}
	secretNet  = model.Network{ID: "id2", Name: "secret", VNI: 4098, Subnets: []directory.Subnet{{Prefix: prefix("10.0.2.0/24")}}, Options: map[string]string{directory.OptionEncrypted: ""}}
)

// vipHost is the last byte of the VIP of the service "web".
const vipHost = 100

// on returns an address of a network by its last byte.
func on(nw model.Network, host byte) netip.Addr {
	a := nw.Subnets[0].Prefix.Addr().As4()
	a[3] = host
	return netip.AddrFrom4(a)
}

var (
	swarmCA   = must(swarmtest.New("testcluster"))
	nodeCount atomic.Uint32
)

// A testNode is a real overlay at its own loopback address. Only its control plane is a fake.
type testNode struct {
	*Membership // nil before start
	t           *testing.T
	o           *Overlay
	addr        netip.Addr
	control     *controlPlane
	logged      logBuffer
	stop        func()
}

// newNode returns a manager that has not started. name is its ID and its host name.
func newNode(t *testing.T, name string) *testNode {
	count := nodeCount.Add(1)
	n := &testNode{t: t, addr: netip.AddrFrom4([4]byte{127, 9, byte(count >> 8), byte(count)})}
	n.control = &controlPlane{id: name, changed: make(chan struct{}, 1), policies: make(chan policy.State, 1)}
	n.control.state = controlState{addr: n.addr, credentials: must(swarmCA.Manager(name))}
	cfg := &config.Config{
		Hostname: name, PublishAddrs: []netip.Addr{n.addr}, Workers: 1, NoPortMapping: true, Log: slog.New(slog.NewTextHandler(&n.logged, nil)),
	}
	n.o = must(Open(cfg, t.TempDir(), model.NewEventLog()))
	n.o.Swarm = n.control
	return n
}

// newWorker returns a worker of n that has not started.
func (n *testNode) newWorker(name string) *testNode {
	w := newNode(n.t, name)
	w.control.set(func(s *controlState) {
		s.worker, s.remotes, s.credentials = true, []string{n.swarmPort().String()}, must(swarmCA.Worker(name))
	})
	return w
}

func (n *testNode) swarmPort() netip.AddrPort {
	return netip.AddrPortFrom(n.addr, config.DefaultSwarmPort)
}

// withRelay serves the relay on the swarm port.
func (n *testNode) withRelay() *testNode {
	serve(n.t, n.swarmPort(), n.o.AcceptRelay)
	return n
}

// withVerdict saves the result of a measurement.
func (n *testNode) withVerdict(behind bool) *testNode {
	check(n.t, n.o.editNATState(func(s *natState) { s.Local, s.Behind = n.addr, behind }))
	return n
}

func (n *testNode) withFlowLog() *testNode {
	n.o.Flows = flowlog.New(filepath.Join(n.o.stateDir, "flows"), 0)
	n.o.Meters = flowlog.NewMeters(n.o.Flows, filepath.Join(n.o.stateDir, "openers.json"))
	return n
}

// start starts a membership, which has to leave nothing behind when it stops.
func (n *testNode) start() *testNode {
	t, m := n.t, must(n.o.StartMembership(n.t.Context(), n.control, false))
	n.Membership = m
	n.stop = sync.OnceFunc(func() {
		check(t, m.Stop())
		eventually.True(t, "the end", func() bool { return wakeup.Closed(m.Ended()) })
		n.wantNoPeering()
		n.wantDataPortFree()
	})
	t.Cleanup(n.stop)
	return n
}

func (n *testNode) wantNoPeering() {
	n.t.Helper()
	prints(n.t, "relay and feed", "<nil> <nil>", n.o.relay.Load(), n.o.feed.Load())
	for _, nw := range []model.Network{ingressNet, plainNet, secretNet} {
		prints(n.t, "snapshot and balancer of "+nw.Name, "<nil> <nil>", n.store.Load(nw.ID), n.BalancerOf(nw.ID))
	}
	wantError(n.t, errorOf(n.Acquire(plainNet)), "leaving its swarm")
}

func (n *testNode) dataPort() string {
	return netip.AddrPortFrom(n.addr, config.DefaultDataPathPort).String()
}

func (n *testNode) wantDataPortFree() {
	n.t.Helper()
	eventually.NoError(n.t, "the data port is free", func() error {
		c, err := net.ListenPacket("udp", n.dataPort())
		if err != nil {
			return err
		}
		return c.Close()
	})
}

// withKeys starts gossip and sessions.
func (n *testNode) withKeys() *testNode {
	keys := swarmKeys(11, 12, 13)
	n.Apply(Decisions{Keys: keys})
	check(n.t, n.SetGossipKeys(keys))
	return n
}

// balance gives the node an address for its load balancer on these networks, and on no other.
func (n *testNode) balance(host byte, list ...model.Network) *testNode {
	state := new(cluster.NodeState)
	for _, nw := range list {
		state.LoadBalancers = append(state.LoadBalancers, cluster.LoadBalancer{Network: nw, Addr: netip.PrefixFrom(on(nw, host), 24)})
	}
	n.Apply(Decisions{State: state})
	return n
}

// endpoint starts an endpoint that echoes TCP on port 80. Its ID and that of its sandbox are its name.
func (n *testNode) endpoint(nw model.Network, ep directory.Endpoint) *StackHost {
	server := serve(n.t, netip.AddrPortFrom(n.addr, 0), guesttest.ServeEcho)
	h := must(n.StartHost(HostConfig{
		NetworkID: nw.ID, EndpointID: ep.Name, Name: ep.Name, Addr: netip.PrefixFrom(ep.Addr, 24), MTU: must(n.Acquire(nw)).MTU,
		Target: func(_ directory.Protocol, port uint16) (netip.AddrPort, bool) { return server, port == 80 }, Owner: ownerNamed(ep.Name),
	}))
	n.t.Cleanup(func() { check(n.t, h.Close()) })
	ep.ID, ep.SandboxID, ep.MAC, ep.VTEP = ep.Name, ep.Name, encap.EndpointMAC(ep.Addr), n.VTEP()
	check(n.t, n.AddEndpoint(nw.ID, ep))
	n.awaitEndpoint(nw, ep.Addr, true)
	n.mu.Lock()
	defer n.mu.Unlock()
	n.syncLocked(nw.ID) // the switch may lag behind the directory
	return h
}

func ownerNamed(name string) *flowlog.Owner {
	return &flowlog.Owner{Identity: func() flowlog.Identity { return flowlog.NodeIdentity(name) }}
}

func (n *testNode) client(nw model.Network, host byte) *StackHost {
	return n.endpoint(nw, directory.Endpoint{Name: "client", Addr: on(nw, host)})
}

// web starts a task of the service "web".
func (n *testNode) web(nw model.Network, host byte, ports ...directory.Port) *StackHost {
	return n.endpoint(nw, directory.Endpoint{
		Name: fmt.Sprint("web.", host), Addr: on(nw, host), ServiceID: "web", ServiceName: "web", VIP: on(nw, vipHost), Way: directory.Proxied, Ports: ports,
	})
}

func (n *testNode) awaitEndpoint(nw model.Network, addr netip.Addr, want bool) {
	n.t.Helper()
	eventually.True(n.t, fmt.Sprint("an endpoint at ", addr, ": ", want), func() bool { return (n.store.Load(nw.ID).Endpoints.At(addr) != nil) == want })
}

func (n *testNode) status() (st types.Status) {
	n.AddStatus(&st, n.control.IsManager())
	return st
}

// warningsOf returns the warnings with a code.
func (n *testNode) warningsOf(code string) []types.Warning {
	return slices.DeleteFunc(n.Warnings(), func(w types.Warning) bool { return w.Code != code })
}

// switchHas returns the names of the switch's networks and ports, sorted, without the gateway bridge.
func (n *testNode) switchHas() (names []string) {
	stats := n.Switch().Stats()
	for _, nw := range stats.Networks {
		names = append(names, nw.Name)
	}
	for _, p := range stats.Ports {
		names = append(names, p.Name)
	}
	slices.Sort(names)
	return slices.DeleteFunc(names, func(name string) bool { return name == BridgeID || name == "gateway" })
}

func (n *testNode) awaitLog(text string) {
	n.t.Helper()
	eventually.True(n.t, "the log has "+text, func() bool { return n.logged.count(text) > 0 })
}

type logBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *logBuffer) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(b)
}

func (l *logBuffer) count(text string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Count(l.text.String(), text)
}

// A controlPlane implements Swarm and Host.
type controlPlane struct {
	id       string
	changed  chan struct{}
	policies chan policy.State

	mu    sync.Mutex
	state controlState
}

type controlState struct {
	addr, movedTo, behindEntry      netip.Addr
	worker, offline, chosen         bool
	entry, name, certificateProblem string
	remotes, detached               []string
	nodes                           []swarm.Node
	credentials                     crypto.Credentials
	managerErr                      error
	err                             error // of credentials and addresses
	version                         uint64
}

func (c *controlPlane) get() controlState {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.state
}

func (c *controlPlane) set(edit func(*controlState)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	edit(&c.state)
}

func (c *controlPlane) NodeID() string           { return c.id }
func (c *controlPlane) IsManager() bool          { return !c.get().worker }
func (c *controlPlane) HasLeader() bool          { return !c.get().worker }
func (c *controlPlane) HasWorkerRole() bool      { return c.get().worker }
func (c *controlPlane) ChoseAddr() bool          { return c.get().chosen }
func (c *controlPlane) DataPathPort() uint16     { return config.DefaultDataPathPort }
func (c *controlPlane) Remotes() []string        { return slices.Clone(c.get().remotes) }
func (c *controlPlane) Entry() string            { return c.get().entry }
func (c *controlPlane) AdvertisedName() string   { return c.get().name }
func (c *controlPlane) Offline() bool            { return c.get().offline }
func (c *controlPlane) ManagerError() error      { return c.get().managerErr }
func (c *controlPlane) Changed() <-chan struct{} { return c.changed }

func (*controlPlane) InvitationNames() []string                     { return nil }
func (*controlPlane) PeerRestarted(*directory.Snapshot, netip.Addr) {}
func (*controlPlane) TakeTLS(c net.Conn) net.Conn                   { return c }

func (c *controlPlane) Credentials() (crypto.Credentials, error) {
	return c.get().credentials, c.get().err
}

func (c *controlPlane) CertificateProblem() (cause, remedy string) {
	return c.get().certificateProblem, "Renew it"
}

func (c *controlPlane) EntryLeadsTo(manager netip.Addr) {
	c.set(func(s *controlState) { s.behindEntry = manager })
}

func (c *controlPlane) Moved() (netip.Addr, bool) {
	s := c.get()
	return cmp.Or(s.movedTo, s.addr), s.movedTo.IsValid()
}

func (c *controlPlane) Addrs() (listen, advertise netip.AddrPort, dataPath netip.Addr) {
	own := netip.AddrPortFrom(c.get().addr, config.DefaultSwarmPort)
	return own, own, own.Addr()
}

func (c *controlPlane) GetNodes(swarmbackend.NodeListOptions) ([]swarm.Node, error) {
	return c.get().nodes, nil
}

func (*controlPlane) GetServices(swarmbackend.ServiceListOptions) ([]swarm.Service, error) {
	return nil, nil
}

func (c *controlPlane) GetNetworks(context.Context) ([]network.Inspect, error) {
	return []network.Inspect{{Name: plainNet.Name}}, nil
}

func (c *controlPlane) AttachNetwork(_ context.Context, _, target string, addrs []string) (model.Attachment, error) {
	return model.Attachment{TaskID: fmt.Sprint("attached ", target, addrs)}, nil
}

func (c *controlPlane) DetachNetwork(_ context.Context, taskID string) error {
	c.set(func(s *controlState) { s.detached = append(s.detached, taskID) })
	return c.get().err
}

func (c *controlPlane) ServiceNetwork(_ context.Context, _, target string) (string, error) {
	return map[string]string{plainNet.Name: plainNet.ID}[target], c.get().err
}

func (c *controlPlane) LeaseOwn(_ context.Context, id string) (model.Attachment, error) {
	return model.Attachment{TaskID: "leased " + id, Network: plainNet, Addrs: prefixes("10.0.1.50/24")}, c.get().err
}

func (c *controlPlane) StoreVersion() (index uint64, leader, ok bool) {
	return c.get().version, true, c.IsManager()
}

func (c *controlPlane) FollowPolicy(ctx context.Context, report func(*policy.Change)) {
	for {
		select {
		case state := <-c.policies:
			c.set(func(s *controlState) { s.version++ })
			report(&policy.Change{State: state, Reset: true})
		case <-ctx.Done():
			return
		}
	}
}
