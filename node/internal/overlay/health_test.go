package overlay

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/moby/moby/api/types/network"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/host/subnets"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/nattraversal"
	"github.com/ovnd/ovnd/internal/nattraversal/relay"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

const dockerName = "5cd547ec3efb"

// peerAt returns the address of a node that exists only in a snapshot.
func peerAt(n byte) netip.Addr { return netip.AddrFrom4([4]byte{127, 8, 0, n}) }

func TestWarningsAboutManagers(t *testing.T) {
	n := newNode(t, "a").start()
	n.control.set(func(s *controlState) { s.managerErr = errors.New("electing a leader") })
	wantWarnings(t, n.Warnings(), "^warning: The managers are electing")
	n.control.set(func(s *controlState) { s.remotes = []string{n.swarmPort().String()} })
	old, current := relay.Link{Manager: true, Err: relay.ErrUnsupported}, relay.Link{Manager: true, Connected: true}
	for _, tc := range []struct {
		err   error
		links []relay.Link
		want  string
	}{
		{nil, nil, "not connected to any other node.*gossip is still connecting / Check that"},
		{nil, []relay.Link{old}, "/ Open TCP and UDP 7946"},
		{nil, []relay.Link{old, current}, "/ Check that"},
		{errors.New("node not found"), nil, "do not accept this node: node not found"},
		{errors.New("does not have a leader"), nil, "The swarm has no leader"},
		{errors.New("tls: expired certificate"), nil, "disagree about the time.* / Set the clock"},
		{io.EOF, nil, "No manager answers: EOF /"},
		{io.EOF, []relay.Link{current, {Manager: true, Err: errors.New("refused; dial tcp: timeout")}}, "No manager answers: refused /"},
	} {
		n.control.set(func(s *controlState) { s.managerErr = tc.err })
		h := health{Membership: n.Membership, links: tc.links}
		h.checkConnection()
		wantWarnings(t, h.found, "^error: .*"+tc.want)
	}
	n.control.set(func(s *controlState) { s.certificateProblem = "It has expired" })
	wantWarnings(t, n.Warnings(), "^error: It has expired / Renew it$")
}

func TestWarningsAboutClone(t *testing.T) {
	t.Parallel()
	a := newNode(t, "a").withRelay().start()
	a.newWorker("b").withVerdict(true).start().awaitRelay()
	clone := a.newWorker("b").withVerdict(true).start()
	for n, want := range map[*testNode]string{a: "Two machines use the identity of node b", clone: "one of the two is a clone"} {
		eventually.True(t, want, func() bool {
			return slices.ContainsFunc(n.Warnings(), func(w types.Warning) bool { return strings.Contains(w.Cause, want) })
		})
	}
}

func TestWarningAboutRemovedManager(t *testing.T) {
	n := newNode(t, "a").start()
	n.sealing.revoke([]string{"a"})
	n.control.set(func(s *controlState) { s.managerErr = errors.New("electing a leader") })
	wantWarnings(t, n.Warnings(), "^error: .*it was removed from the swarm", "^warning: ")
}

// mixedNetwork has one of Docker's nodes, a node without an identity, one that does not seal, one that does, and a device.
func mixedNetwork() *directory.Snapshot {
	old, open, current := directory.NewName(), directory.NewName(), directory.NewName()
	return &directory.Snapshot{
		ID: "mixed", Name: "mixed", VNI: 5000, MTU: 1450, Multicast: true,
		Peers:  map[netip.Addr]string{peerAt(1): dockerName, peerAt(2): old, peerAt(3): open, peerAt(4): current},
		Legacy: map[string]bool{old: true},
		Identities: map[string]directory.Identity{
			"open":    {NodeID: "open", Name: open, Hostname: "open", VTEP: peerAt(3), Features: directory.OwnFeatures | directory.FeatureSealNone},
			"current": {NodeID: "current", Name: current, VTEP: peerAt(4), Features: directory.OwnFeatures | directory.FeatureSeal},
		},
		StaticVTEPs: []directory.StaticVTEP{{Name: "switch", VTEP: peerAt(5), Learn: true}},
	}
}

func TestWarningsAboutMixedNetwork(t *testing.T) {
	n := newNode(t, "a")
	n.o.seal = directory.SealAll
	n.start().store.Publish(mixedNetwork())
	wantWarnings(t, n.Warnings(),
		"^error: No packets can be encrypted",
		"Packets to 127.8.0.1, 127.8.0.5 travel in clear text.* / Docker's nodes",
		`Packets to open travel in clear text.* / It runs with "--seal none"`,
		"Packets to 127.8.0.2 travel in clear text.* / Use networks",
		"Tasks on 127.8.0.1 neither get nor send multicast")
	device := n.status().Peers[4]
	prints(t, "device", "switch true [mixed] "+types.PacketsClear, device.Name, device.Device, device.Networks, device.Packets)
}

func TestWarningAboutOldNode(t *testing.T) {
	n := newNode(t, "a").start()
	old, current, gone := directory.NewName(), directory.NewName(), directory.NewName()
	const before12 = directory.OwnFeatures &^ directory.FeatureTaskHeaders
	n.store.Publish(&directory.Snapshot{
		ID: "net", Name: "net", VNI: 5000, MTU: 1450,
		Peers: map[netip.Addr]string{peerAt(1): dockerName, peerAt(2): old, peerAt(3): current},
		Identities: map[string]directory.Identity{
			"old":     {NodeID: "old", Name: old, Hostname: "n2", VTEP: peerAt(2), Features: before12},
			"current": {NodeID: "current", Name: current, VTEP: peerAt(3), Features: directory.OwnFeatures},
			"gone":    {NodeID: "gone", Name: gone, VTEP: peerAt(3), Features: before12},
		},
	})
	h := health{Membership: n.Membership, names: n.announcedHostnames()}
	h.checkOldNodes()
	wantWarnings(t, h.found, "ovnd on n2 is too old.* / There, upgrade it to 0.12 first")
}

func TestWarningsAboutVXLAN(t *testing.T) {
	n := newNode(t, "a").start().withKeys()
	eventually.True(t, "a node that only gossip knows", func() bool { return (&health{Membership: n.Membership}).isNode(n.addr) })
	snap := mixedNetwork()
	n.store.Publish(snap)
	paths := map[netip.Addr]nattraversal.Path{}
	var problems []directory.VTEPProblem
	for i := byte(1); i <= 9; i++ {
		problems = append(problems, directory.VTEPProblem{VTEP: peerAt(i), VNI: 5000, Unknown: i == 4 || i > 5})
		paths[peerAt(i)] = nattraversal.Path{State: nattraversal.Idle, VXLANBlocked: i > 5}
	}
	paths[peerAt(3)] = nattraversal.Path{State: nattraversal.None}
	h := health{Membership: n.Membership}
	h.checkSealedInstead(paths)
	h.checkSilentNodes(paths, problems)
	h.checkDevices(problems)
	h.checkDevices([]directory.VTEPProblem{{VTEP: peerAt(5), VNI: 5000, PortError: io.EOF}})
	h.checkStrangers(problems)
	wantWarnings(t, h.found,
		"The path to 127.8.0.6, 127.8.0.7, 127.8.0.8 and others drops VXLAN",
		"VXLAN to 127.8.0.1 on UDP 4789 gets no answer.* / Docker's nodes",
		"VXLAN to 127.8.0.2 on UDP 4789 gets no answer.* / If the path",
		"device switch .* of network mixed does not answer",
		"device switch .* cannot reach this node: EOF",
		`VXLAN from 127.8.0.6 .*127.8.0.8 \(VXLAN ID 5000\) and others is dropped`)

	snap = mixedNetwork()
	snap.StaticVTEPs = []directory.StaticVTEP{{VTEP: ip("::1")}, {VTEP: ip("::1")}, {VTEP: peerAt(1), Port: 8472}}
	n.store.Publish(snap)
	wantWarnings(t, n.warningsOf(types.WarnVXLANDevice), "IPv4 and IPv6 cannot be mixed", "a node of the network has the same address")
}

func TestWarningAboutUnknownSender(t *testing.T) {
	n := newNode(t, "a").start()
	c := must(net.Dial("udp", n.dataPort()))
	defer c.Close()
	eventually.True(t, "a warning", func() bool {
		for _, id := range []byte{78, 77} {
			c.Write([]byte{0: 8, 6: id, 20: 8, 80: 0})
		}
		return len(n.sw.VTEPProblems()) == 2
	})
	wantWarnings(t, n.Warnings(), `VXLAN from 127.0.0.1 \(VXLAN ID 77\), 127.0.0.1 \(VXLAN ID 78\) is dropped`)
}

func TestWarningsBehindNAT(t *testing.T) {
	n := newNode(t, "a")
	n.control.state.offline = true
	n.start().store.Publish(&directory.Snapshot{ID: "n", StaticVTEPs: []directory.StaticVTEP{{VTEP: peerAt(5)}, {VTEP: peerAt(6)}, {VTEP: peerAt(5)}}})
	wantWarnings(t, n.warningsOf(types.WarnPeerUnreachable), "No packets reach 127.8.0.5, 127.8.0.6:")
	wantWarnings(t, n.warningsOf(types.WarnVXLANDevice))
	path, _ := n.PathTo(peerAt(5), nil)
	equal(t, "path", path, "unreachable: external device")
	n.withKeys().store.Publish(mixedNetwork())
	eventually.True(t, "gossip", func() bool { return len(n.Reached()) == 1 })
	path, _ = n.PathTo(peerAt(2), nil) // gossip does not call it old, so its identity may still come
	equal(t, "path", path, "idle")
}

func TestWarningsAboutClientAddresses(t *testing.T) {
	snap, b := &directory.Snapshot{ID: "n"}, directory.NewBuilder(0)
	b.Set(&directory.Endpoint{ID: "lb", Addr: on(ingressNet, 2), VTEP: peerAt(1), Kind: directory.LoadBalancer, NamesClients: true})
	b.Set(&directory.Endpoint{ID: "1", Addr: on(ingressNet, 11), VTEP: peerAt(1), ServiceID: "web", ServiceName: "web", ClientAddress: directory.ClientAddressProxy})
	b.Set(&directory.Endpoint{ID: "2", Addr: on(ingressNet, 12), VTEP: peerAt(2), ServiceID: "web", ServiceName: "web"})
	b.Set(&directory.Endpoint{ID: "3", Addr: on(ingressNet, 13), VTEP: peerAt(3), ServiceID: "db", ServiceName: "db", ClientAddress: directory.ClientAddressKeep})
	b.Fill(snap)
	n := newNode(t, "a").start().balance(2, ingressNet)
	check(t, n.gossip.Stop(discoveryTimeout)) // it would publish its own snapshot
	snap.ID, snap.MTU, snap.VNI = ingressNet.ID, 1450, ingressNet.VNI
	n.store.Publish(snap)
	wantWarnings(t, n.Warnings(), "Service web .* refuses the clients that ask 127.8.0.2, 127.8.0.3:")
}

func TestWarningsAboutOverlaps(t *testing.T) {
	n := newNode(t, "a").start()
	n.client(plainNet, 10)
	must(n.Acquire(ingressNet)) // without a task it hides nothing
	own, _ := n.local.Find(network.NetworkBridge)
	att := must(n.local.Acquire(own.ID, "box"))
	check(t, n.AddEndpoint(own.ID, directory.Endpoint{SandboxID: "box", VTEP: n.VTEP()}))
	equal(t, "pool", n.o.NewSwarmPool(nil), nil)
	prints(t, "subnets", "172.17.0.2/16 172.18.0.0/16", att.Addrs[0], n.bridge.subnet)

	remove := giveMachine(t, "10.0.0.200/16", "172.17.9.9/24", "172.18.9.9/24")
	wantWarnings(t, n.Warnings(),
		"Network bridge .* overlaps this machine's 172.17.9.0/24.* cannot be removed",
		`Network plain \(10.0.1.0/24\) overlaps this machine's 10.0.0.0/16.* create it again`,
		"The gateway bridge .* overlaps this machine's 172.18.9.0/24.* restart the node")
	equal(t, "pool beside a route", n.o.NewSwarmPool(nil), subnets.SwarmPools[1:2])
	n.awaitLog("another address pool")
	equal(t, "chosen pool", n.o.NewSwarmPool(prefixes("10.0.0.0/8")), prefixes("10.0.0.0/8"))
	remove()

	giveMachine(t, "10.9.9.9/8", "172.16.9.9/12", "192.168.9.9/16", "100.64.9.9/10", "198.18.9.9/15")
	wantWarnings(t, n.Warnings(), "bridge", "plain", "No other subnet is free")
	n.o.NewSwarmPool(nil)
	n.awaitLog("routes in all address pools")
}
