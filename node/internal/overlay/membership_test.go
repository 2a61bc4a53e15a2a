package overlay

import (
	"encoding/hex"
	"errors"
	"io"
	"net"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/moby/moby/api/types/network"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/internal/cluster"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/node/config"
)

// A client reaches a service on another node, on a plain and an encrypted network, until that node is removed.
func TestTwoNodes(t *testing.T) {
	t.Parallel()
	a := newNode(t, "a").withRelay().start().balance(2, ingressNet, plainNet, secretNet)
	b := a.newWorker("b").withVerdict(false).start().balance(3, ingressNet)
	b.web(plainNet, 11)
	b.web(secretNet, 11)
	plain, secret := a.client(plainNet, 10), a.client(secretNet, 10)
	a.Apply(Decisions{Services: &[]cluster.ServiceNames{{ID: "idle", Name: "idle", Networks: map[string][]string{plainNet.ID: nil}}}})
	a.withKeys()
	eventually.True(t, "a gossips", func() bool { return len(a.disc.Status().Nodes) > 0 })
	b.withKeys()
	for _, nw := range []model.Network{plainNet, secretNet} {
		a.awaitEndpoint(nw, on(nw, 11), true)
		b.awaitEndpoint(nw, on(nw, 2), true)
	}
	echo(t, plain.DialContext, on(plainNet, vipHost), 80)
	echo(t, secret.DialContext, on(secretNet, vipHost), 80)
	eventually.True(t, "a knows b's balancer", func() bool { _, addr := a.IngressAddr("b"); return addr == on(ingressNet, 3) })
	eventually.True(t, "b knows a service without tasks", func() bool { return b.o.HasServiceName(plainNet.ID, "Idle") })
	eventually.True(t, "a reaches both", func() bool { return len(a.Reached()) == 2 })
	eventually.True(t, "b is on all networks, and has a name", func() bool { p := a.status().Peers[0]; return len(p.Networks) == 3 && p.Name != "" })

	p := a.status().Peers[0]
	equal(t, "peer", []any{p.IP, p.Name, p.Hostname, p.NodeID, p.Packets, p.RxBytes > 0}, []any{b.addr, b.GossipName(), "b", "b", types.PacketsMixed, true})
	equal(t, "packets", []string{a.Packets(plainNet.ID, b.addr), a.Packets(secretNet.ID, b.addr), a.Packets("", a.addr)}, []string{types.PacketsClear, types.PacketsSealed, ""})
	key := b.sealing.identity.Load().Statement().Static
	for _, s := range []types.Session{p.Sessions[0], a.Session(a.store.Load(secretNet.ID), "b"), a.NetworkSealing(secretNet.ID).Sessions[0]} {
		if !s.Established || s.IP != b.addr || s.Epoch != 12 || s.Age <= 0 || s.Key != hex.EncodeToString(key[:]) {
			t.Errorf("session %+v", s)
		}
	}
	equal(t, "sealing of a plain network", a.NetworkSealing(plainNet.ID), nil)
	var c types.Counters
	a.AddCounters(&c, noTasks)
	prints(t, "counters of peers", "1 b b [ingress plain secret]", len(c.Peers), c.Peers[0].Hostname, c.Peers[0].NodeID, c.Peers[0].Networks)

	// A paused process may miss the time for an answer.
	eventually.NoError(t, "a drain", func() error { return b.Drain(t.Context(), map[string]string{plainNet.ID: "web.11"}) })
	eventually.True(t, "a drains the task", func() bool { return a.status().Services[0].Backends[0].Draining })
	if err := b.Drain(t.Context(), map[string]string{"unknown": "web.11"}); err == nil {
		t.Error("a task on an unknown network was drained")
	}

	a.Apply(Decisions{Removed: map[string]time.Time{"c": {}}})
	eventually.True(t, "b knows of a removal", func() bool { return b.IsRemoved("c") })
	b.awaitLog("closed the sessions with removed nodes")
	equal(t, "failures in the log", a.logged.count("cannot publish"), 0)
	wantWarnings(t, b.warningsOf(types.WarnNoPeers))
}

func noTasks(dataplane.Stats) []types.TaskCounters { return nil }

func TestFailedStartFreesDataPort(t *testing.T) {
	for text, prepare := range map[string]func(*Overlay){
		"discovery": func(o *Overlay) { check(t, os.WriteFile(o.gossipDir(), nil, 0o600)) },
		"bridge":    func(o *Overlay) { obstruct(t, o.bridgeFile()) },
	} {
		n := newNode(t, "a")
		prepare(n.o)
		wantError(t, errorOf(n.o.StartMembership(t.Context(), n.control, false)), text)
		n.wantDataPortFree()
	}
	n := newNode(t, "a")
	defer must(net.ListenPacket("udp", n.dataPort())).Close()
	wantError(t, errorOf(n.o.StartMembership(t.Context(), n.control, false)), "in use")
	wantError(t, errorOf(Open(&config.Config{Seal: "some"}, t.TempDir(), nil)), `--seal "some"`)
}

func TestRetiredNodeKeepsLocalNetworks(t *testing.T) {
	n := newNode(t, "a").start().balance(2, ingressNet)
	id := must(n.o.Local.Create(network.CreateRequest{Name: "own"}))
	container := func(name string) *StackHost {
		att := must(n.o.Local.Acquire(id, name))
		return n.endpoint(att.Network, directory.Endpoint{Name: name, Addr: att.Addrs[0].Addr()})
	}
	client, server := container("client"), container("server")
	check(t, n.Retire())
	n.wantNoPeering()
	echo(t, client.DialContext, server.Addr(), 80)
	for _, accept := range []func(net.Conn){n.o.AcceptRelay, n.o.AcceptRules} {
		near, far := net.Pipe()
		accept(far)
		equal(t, "another node's connection", near.SetDeadline(time.Time{}), io.ErrClosedPipe)
	}
}

func TestCredentialsArriveLate(t *testing.T) {
	n := newNode(t, "a")
	n.control.state.err = errors.New("no certificate here")
	n.start().Apply(Decisions{Keys: swarmKeys(11)})
	check(t, n.SetGossipKeys(nil))
	wantError(t, errorOf(n.TLSConfig()), "no certificate here")
	wantWarnings(t, n.Warnings())
	must(n.Acquire(secretNet))
	wantWarnings(t, n.Warnings(), "^error: No packets can be encrypted: no certificate here")
	d := Decisions{Credentials: new(n.control.get().credentials)}
	n.Apply(d)
	wantWarnings(t, n.Warnings())
	first := n.sealing.identity.Load()
	n.Apply(d)
	equal(t, "the same credentials keep the identity", n.sealing.identity.Load() == first, true)
}

func TestNodeRunsWithoutItsCaches(t *testing.T) {
	n := newNode(t, "a")
	obstruct(t, n.o.gossipDir(), "networks.json")
	obstruct(t, n.o.gossipDir(), "sealing.json")
	n.start().balance(2, ingressNet).Apply(Decisions{Keys: swarmKeys(11)})
	prints(t, "switch and keys", "[ingress lb-ingress] [11]", n.switchHas(), n.status().Sealing.Epochs)
	for _, text := range []string{"load the addresses", "save the addresses", "load the swarm's data-plane keys", "save the swarm's data-plane keys"} {
		n.awaitLog("cannot " + text)
	}
}

func TestAddressesOfMember(t *testing.T) {
	n := newNode(t, "a")
	n.control.state.name, n.o.cfg.DNSAddr = "a.example", addrPort("127.0.0.1:5353")
	n.o.cfg.ListenAddr = addrPort("127.0.0.2:2377")
	equal(t, "addresses", n.start().status().Addresses, types.Addresses{
		Advertise: n.addr, Name: "a.example", Control: n.swarmPort(), Gossip: addrPort("127.0.0.2:7946"), DataPath: addrPort(n.dataPort()), DNS: n.o.cfg.DNSAddr,
	})
	equal(t, "current", n.HasCurrentAddrs(), true)
	n.control.set(func(s *controlState) { s.addr = loopback })
	equal(t, "current after a change", n.HasCurrentAddrs(), false)
}

func TestNameWarnings(t *testing.T) {
	n := newNode(t, "a").start()
	n.web(plainNet, 11)
	n.Apply(Decisions{Services: &[]cluster.ServiceNames{{ID: "db", Name: "db", Networks: map[string][]string{secretNet.ID: {"sql"}}}}})
	named := func(id, replace string) []string {
		all := n.o.NameWarnings(id, "net", []string{"SQL", "db", "db", "web", "free", ""}, replace)
		return regexp.MustCompile(`"\w+"`).FindAllString(strings.Join(all, ""), -1)
	}
	prints(t, "names", `["SQL" "db"] ["SQL"] ["web"]`, named(secretNet.ID, ""), named(secretNet.ID, "db"), named(plainNet.ID, ""))
	n.Apply(Decisions{Services: new([]cluster.ServiceNames)})
	prints(t, "after a demotion", "[]", named(secretNet.ID, ""))
}

func TestNodeWithoutDescriptors(t *testing.T) {
	n := newNode(t, "a").start()
	t.Run("stacks", func(t *testing.T) {
		lab.FailCall(t, unix.SYS_EPOLL_CREATE1, 0, unix.EMFILE)
		prints(t, "switch", "[ingress]", n.balance(2, ingressNet).switchHas())
		wantError(t, errorOf(n.o.openBridge(n.sw, n.addr, nil, true)), "gateway bridge: ")
	})
	n.awaitLog("cannot start the load balancer")
	t.Run("routes", func(t *testing.T) {
		lab.FailCall(t, unix.SYS_SOCKET, 0, unix.EMFILE)
		equal(t, "pool", n.o.NewSwarmPool(nil), nil)
	})
	n.awaitLog("cannot read this machine's routes")
}

func TestInvalidDecisionsAreLogged(t *testing.T) {
	n := newNode(t, "a").start()
	d := Decisions{Services: &[]cluster.ServiceNames{{Name: "without an ID"}}}
	n.Apply(d)
	n.Apply(d)
	equal(t, "entries", n.logged.count("service without an ID"), 1)
}
