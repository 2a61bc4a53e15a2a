package e2e

import (
	"cmp"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// keyState is the state of a node's data-plane keys when it starts and cannot reach a
// manager.
type keyState string

const (
	keysMissing  keyState = "missing"
	keysWrong    keyState = "wrong"
	keysRotating keyState = "rotating" // newer than those of the other nodes by one rotation
)

// A savedKey is an entry in the file with a node's keys.
type savedKey struct {
	Tag uint64 `json:"tag"`
	Key []byte `json:"key"`
}

// keysFile returns the path of the file with the node's data-plane keys.
func (n *node) keysFile() string { return filepath.Join(n.stateDir, "discovery", "sealing.json") }

// spoilKeys changes the keys of a stopped node to a state.
func (n *node) spoilKeys(state keyState) {
	n.t.Helper()
	data, err := os.ReadFile(n.keysFile())
	if err != nil {
		n.t.Fatal(err)
	}
	info, err := os.Stat(n.keysFile())
	if err != nil || info.Mode().Perm() != 0o600 {
		n.t.Errorf("the file of keys has mode %v, %v", info.Mode(), err)
	}
	var keys []savedKey
	if err := json.Unmarshal(data, &keys); err != nil || len(keys) != 3 {
		n.t.Fatalf("%d keys, %v", len(keys), err)
	}
	fresh := func() []byte {
		key := make([]byte, 16)
		_, _ = rand.Read(key)
		return key
	}
	switch state {
	case keysMissing:
		keys = nil
	case keysWrong:
		for i := range keys {
			keys[i].Key = fresh()
		}
	case keysRotating:
		keys = append(keys[1:], savedKey{keys[2].Tag + 1, fresh()})
	}
	if keys == nil {
		err = os.Remove(n.keysFile())
	} else if data, err = json.Marshal(keys); err == nil {
		err = os.WriteFile(n.keysFile(), data, 0o600)
	}
	if err != nil {
		n.t.Fatal(err)
	}
}

// An obstacle makes one step of a node's start fail until it is removed.
type obstacle struct {
	name  string
	place func(n *node) (remove func(), err error)
}

// obstacles contains one for each step of a start, in order.
var obstacles = []obstacle{
	{"none", func(*node) (func(), error) { return func() {}, nil }},
	{"host's identity", func(n *node) (func(), error) { return spoilFile(filepath.Join(n.stateDir, "identity.json")) }},
	{"certificate", func(n *node) (func(), error) {
		return spoilFile(filepath.Join(n.stateDir, "swarm", "certificates", "swarm-node.crt"))
	}},
	{"swarm's port", func(n *node) (func(), error) { return occupy(n, "tcp", 2377) }},
	{"data port", func(n *node) (func(), error) { return occupy(n, "udp", 4789) }},
	{"sealing keys", func(n *node) (func(), error) { return spoilFile(n.keysFile()) }},
	{"gossip port", func(n *node) (func(), error) { return occupy(n, "udp", 7946) }},
	{"gossip keys", func(n *node) (func(), error) { return spoilFile(filepath.Join(n.stateDir, "discovery", "keys.json")) }},
	{"known networks", func(n *node) (func(), error) {
		return spoilFile(filepath.Join(n.stateDir, "discovery", "networks.json"))
	}},
	{"API socket", func(n *node) (func(), error) {
		return spoilFile(filepath.Join(n.stateDir, "run", "ovnd.sock"))
	}},
}

// spoilFile replaces a file, which may be missing, by a directory that is not empty.
func spoilFile(path string) (restore func(), err error) {
	kept := path + ".kept"
	if err := os.Rename(path, kept); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	if err := os.MkdirAll(filepath.Join(path, "in the way"), 0o700); err != nil {
		return nil, err
	}
	return func() {
		_ = os.RemoveAll(path)
		_ = os.Rename(kept, path) // if it existed
	}, nil
}

// occupy opens a port at the node's address.
func occupy(n *node, proto string, port int) (release func(), err error) {
	addr := hostPort(n.addr, port)
	err = n.host.Do(func() error {
		if proto == "udp" {
			c, err := net.ListenPacket(proto, addr)
			if err == nil {
				release = func() { c.Close() }
			}
			return err
		}
		l, err := net.Listen(proto, addr)
		if err == nil {
			release = func() { l.Close() }
		}
		return err
	})
	return release, err
}

// withoutManagers blocks a machine's packets to the swarm's port on other machines
// until restore is called.
func withoutManagers(t *testing.T, h *lab.Host) (restore func()) {
	t.Helper()
	rule := netlink.NewRule()
	rule.Dport = netlink.NewRulePortRange(2377, 2377)
	return blockTCP(t, h, rule)
}

// cutOffFrom blocks the swarm's port in both directions. With withoutManagers alone, the node
// would still hear of its removal on its open session.
func (n *node) cutOffFrom(manager *node) {
	n.t.Helper()
	withoutManagers(n.t, n.host)
	rule := netlink.NewRule()
	rule.Sport, rule.Dst = netlink.NewRulePortRange(2377, 2377), netlink.NewIPNet(net.ParseIP(n.addr).To4())
	blockTCP(n.t, manager.host, rule)
}

// blockTCP blocks a machine's outgoing TCP packets that match rule, until restore is called. The rule may name
// another protocol.
func blockTCP(t *testing.T, h *lab.Host, rule *netlink.Rule) (restore func()) {
	t.Helper()
	const table = 2377
	everything := &net.IPNet{IP: net.IPv4zero, Mask: net.CIDRMask(0, 32)}
	nowhere := &netlink.Route{Dst: everything, Table: table, Type: unix.RTN_UNREACHABLE}
	rule.Family, rule.Priority, rule.Table = netlink.FAMILY_V4, 100, table
	rule.IPProto = cmp.Or(rule.IPProto, unix.IPPROTO_TCP)
	if err := errors.Join(h.Netlink().RouteReplace(nowhere), h.Netlink().RuleAdd(rule)); err != nil {
		t.Fatal(err)
	}
	return func() {
		if err := h.Netlink().RuleDel(rule); err != nil {
			t.Error(err)
		}
	}
}

// A row is a line in the table of possible failures on an encrypted network.
type row struct {
	keys     keyState
	obstacle obstacle
}

// TestNeverClear covers a table of 1 to 3 nodes, the state of one node's keys, failures
// at each step of its start, and a network that is older or newer than the swarm's
// other nodes. The processes on the network exchange data all the time. In no case may
// this data be on the wire in plaintext, or plaintext be accepted.
func TestNeverClear(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	var rows []row
	for _, keys := range []keyState{keysMissing, keysWrong, keysRotating} {
		for _, o := range obstacles {
			rows = append(rows, row{keys, o})
		}
	}
	turn := 0
	for count := 1; count <= 3; count++ {
		for _, before := range []bool{true, false} {
			turn++
			share := rows
			if rounds(2) == 1 {
				// In the short form three swarms test some of the rows each.
				if turn%2 == count%2 {
					continue
				}
				share = nil
				for i := turn; i < len(rows); i += 11 {
					share = append(share, rows[i])
				}
			}
			t.Run(fmt.Sprintf("%d nodes, network before them %v", count, before), func(t *testing.T) {
				t.Parallel()
				s := newClearSwarm(t, count, before)
				defer s.check() // even if the test has failed
				for _, r := range share {
					s.try(r)
				}
			})
		}
	}
}

// A clearSwarm consists of nodes with one agent each on an encrypted network.
type clearSwarm struct {
	t      *testing.T
	nodes  []*node
	agents []*sandbox
	wire   *wiretap
	clear  *clearSender
}

func newClearSwarm(t *testing.T, count int, before bool) *clearSwarm {
	hosts, addrs := threeMachines(t, privateLAN, 24)
	m := newNode(t, hosts[0], "n1", addrs[0]).up()
	s := &clearSwarm{t: t, nodes: []*node{m}}
	create := func() {
		m.must("network", "create", "-d", "overlay", "--attachable", "--opt", "encrypted", "--subnet", "10.10.19.0/16", "sealed")
		m.must("network", "create", "-d", "overlay", "--attachable", "plain")
		s.wire = tapCanaries(t, "ens3", m, hosts[:]...)
		s.clear = newClearSender(t, m.vni("sealed"), hosts, addrs)
	}
	join := func() {
		for i := 1; i < count; i++ {
			s.nodes = append(s.nodes, newNode(t, hosts[i], fmt.Sprintf("n%d", i+1), addrs[i]).up(m.joinArgs()...))
		}
	}
	if before {
		create()
		s.agents = append(s.agents, m.startAgent("--network", "sealed", "--name", "agent-1"))
		join()
	} else {
		join()
		create()
		s.agents = append(s.agents, m.startAgent("--network", "sealed", "--name", "agent-1"))
	}
	if count == 1 {
		// Start a second agent on the same node for it to talk to.
		s.nodes = append(s.nodes, m)
	}
	for i, n := range s.nodes[1:] {
		s.agents = append(s.agents, n.startAgent("--network", "sealed", "--name", fmt.Sprintf("agent-%d", i+2)))
	}
	if count > 1 {
		a := m.startAgent("--network", "plain", "--name", "plain-1")
		b := s.nodes[1].startAgent("--network", "plain", "--name", "plain-2")
		eventually.NoError(m.t, "a plain network's agents talk", func() error { return a.ask(nil, "canary", b.addr(), plainCanary) })
	}
	return s
}

// victim returns the node that the test damages.
func (s *clearSwarm) victim() *node { return s.nodes[len(s.nodes)-1] }

// try tests one row. It kills the victim, damages its keys, and lets its start fail at
// an obstacle. The victim then starts with the damaged keys, and finally reaches a
// manager. During all of this, plain frames are sent to the agents, and none may
// arrive.
func (s *clearSwarm) try(r row) {
	s.t.Helper()
	began := time.Now()
	name := fmt.Sprintf("keys %s, failure at %s", r.keys, r.obstacle.name)
	s.talk()
	for i := range s.agents {
		to := s.agents[(i+1)%len(s.agents)]
		s.agents[i].mustAsk(nil, "spray", to.addr(), canary)
	}
	defer s.clear.run(s.agents)()
	v, alone := s.victim(), s.nodes[0] == s.victim()
	reach, before := func() {}, types.Session{}
	if !alone {
		reach = withoutManagers(s.t, v.host)
		before, _ = s.nodes[0].session(v, "auto")
	}
	v.kill()
	v.spoilKeys(r.keys)
	remove, err := r.obstacle.place(v)
	if err != nil {
		s.t.Fatalf("%s: %v", name, err)
	}
	v.upAndDown()
	remove()
	v.up()
	for i, a := range s.agents {
		var out sprayed
		if err := a.tryAsk(&out, "hush"); err == nil && out.Sent == 0 {
			s.t.Errorf("%s: agent %d sent nothing: %+v", name, i+1, out)
		}
	}
	if !alone {
		s.expectSealed(name, r.keys, before)
	}
	reach()
	eventually.NoError(v.t, "a manager brings the swarm's keys", func() error {
		want, got := s.nodes[0].status().Sealing.Epochs, v.status().Sealing.Epochs
		saved, err := readEpochs(v.keysFile()) // after it has started to use them
		if err != nil || !slices.Equal(want, got) || len(saved) != len(want) {
			return fmt.Errorf("epochs %v, want %v; %d kept, %w", got, want, len(saved), err)
		}
		return nil
	})
	s.talk()
	s.t.Logf("%s: %v", name, time.Since(began).Round(100*time.Millisecond))
}

// upAndDown starts a node that may fail to start, and stops it if it does not fail.
func (n *node) upAndDown() {
	n.t.Helper()
	n.start("up", "--foreground", "--hostname", n.name, "--advertise-addr", n.addr)
	eventually.NoError(n.t, "it starts or fails", func() error {
		select {
		case <-n.process.Done():
			return nil
		default:
		}
		_, err := n.tryStatus()
		return err
	})
	n.process.Kill()
}

// expectSealed checks that data gets through exactly if the keys allow it. before is
// the session with the victim's last run.
func (s *clearSwarm) expectSealed(name string, keys keyState, before types.Session) {
	s.t.Helper()
	from, to := s.agents[0], s.agents[len(s.agents)-1]
	if to.ended() {
		return // its node was down for too long
	}
	if keys == keysRotating {
		eventually.NoError(from.node.t, name+": traffic goes on", func() error { return from.ask(nil, "canary", to.addr(), canary) })
		return
	}
	if err := from.ask(nil, "canary", to.addr(), canary); err == nil {
		s.t.Errorf("%s: an exchange without a common key", name)
	}
	// The earlier session stays until the victim has been silent for a long time.
	if got, _ := s.nodes[0].session(s.victim(), "auto"); got.Established && got.Key != before.Key {
		s.t.Errorf("%s: session %+v", name, got)
	}
	if got := s.victim().status().Sealing; keys == keysMissing && (got.Error == "" || len(got.Epochs) > 0) {
		s.t.Errorf("%s: status does not say so: %+v", name, got)
	}
}

// ended reports whether the agent has ended because its node was down for too long.
func (s *sandbox) ended() bool {
	select {
	case <-s.process.Done():
		return true
	default:
		return false
	}
}

// talk waits until each agent can reach the next one. It restarts agents that have
// ended.
func (s *clearSwarm) talk() {
	s.t.Helper()
	for i := range s.agents {
		next := (i + 1) % len(s.agents)
		eventually.NoError(s.nodes[i].t, fmt.Sprintf("agent %d reaches the next", i+1), func() error {
			return errors.Join(s.revive(i), s.revive(next), s.agents[i].tryAsk(nil, "canary", s.agents[next].addr(), canary))
		})
	}
}

// revive restarts an agent that has ended.
func (s *clearSwarm) revive(i int) error {
	if !s.agents[i].ended() {
		return nil
	}
	n := s.nodes[i]
	if _, err := n.try("run", "--network", "sealed", "--", "true"); err != nil {
		return err // it may need a manager
	}
	s.agents[i] = n.startAgent("--network", "sealed")
	return nil
}

func (s *clearSwarm) check() {
	s.t.Helper()
	if len(s.nodes) > 1 && s.nodes[0] != s.nodes[1] {
		s.wire.checkCanaries()
	} else {
		s.wire.expectUnseen(canary, "VXLAN of sealed")
	}
	for _, n := range s.nodes {
		checkStatus(s.t, n)
	}
	seen, all := s.wire.count("VXLAN of sealed")
	s.t.Logf("%d of %d frames on the underlay had clear text; %d clear frames were sent, for nobody to hear", seen, all, s.clear.sent)
}

// tryAsk is ask for an agent that may have ended.
func (s *sandbox) tryAsk(out any, command ...string) error {
	s.node.t.Helper()
	if s.ended() {
		return errors.New("the agent has ended")
	}
	return s.ask(out, command...)
}
