package discovery

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/discovery/roster"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// A modelSwarm is the swarm in which a history happens. Its nodes run the real discovery, sessions and roster on a
// simNet. It imitates SwarmKit and the tasks, and its fields are the model: what each node ought to know.
type modelSwarm struct {
	t        *testing.T
	ca       *testSwarm
	net      simNet
	log      testLog
	machines []*machine // the first one is the leader
	managers int        // so many of the first machines
	talking  bool       // the nodes of each encrypted network send data to each other

	decisions
	backup    *decisions
	clock     uint64    // Lamport time of the newest key
	rotations int       // that a removal has left to do
	rotated   time.Time // the last rotation
	lastID    int       // of endpoints

	runs sync.WaitGroup
}

// decisions are what the managers store, and tell each node that reaches them.
type decisions struct {
	ring     []uint64 // Lamport times of the keys, oldest first
	shift    uint64   // that a restore has added to those times; the keys stay the same
	removed  []string // node IDs
	services []ServiceNames
	entry    []string // addresses of the managers
}

// A machine is a node with what outlives its process.
type machine struct {
	id        string
	addr      netip.Addr
	dir       string
	cred      crypto.Credentials
	endpoints map[netip.Addr]directory.Endpoint // on all networks
	told      decisions
	expelled  bool // it was removed, also if a restore has undone that
	vanished  bool // it has ended for good
	run       *run // nil: no process
}

// A run is one process of a node.
type run struct {
	*Discovery
	store    *directory.Store
	engine   *crypto.Engine
	roster   *roster.Roster
	identity *crypto.Identity
	cancel   func()
	done     chan struct{}
	killed   atomic.Bool
	heard    sync.Map // when data last came from a node, by its ID
}

// historyNetworks are the ingress network, which has all nodes, and three that a node is on while it has endpoints there.
var historyNetworks = []NetworkConfig{testNet(0), testNet(1), sealedNet(2), sealedNet(3)}

func networkOf(addr netip.Addr) NetworkConfig { return historyNetworks[addr.As4()[1]-10] }

// processes has the running process at each address, for the packets of sessions.
var processes sync.Map

func newModelSwarm(t *testing.T, nodes, managers int, talking bool) *modelSwarm {
	s := &modelSwarm{t: t, ca: newTestSwarm(t), managers: managers, talking: talking, clock: 3}
	s.ring, s.services = []uint64{1, 2, 3}, []ServiceNames{}
	for i := range nodes {
		m := &machine{id: fmt.Sprint("node", i), addr: freshAddr(), dir: t.TempDir(), endpoints: make(map[netip.Addr]directory.Endpoint)}
		role := "swarm-worker"
		if i < managers {
			role, s.entry = "swarm-manager", append(s.entry, m.addr.String())
		}
		m.cred = s.ca.credentials(m.id, role)
		balancer := testEP(0, 100+i)
		balancer.Kind, balancer.Name = directory.LoadBalancer, "lb-net0"
		m.endpoints[balancer.Addr] = balancer
		s.machines = append(s.machines, m)
	}
	for _, m := range s.machines {
		m.told = s.decisions
		s.start(m)
	}
	return s
}

func (s *modelSwarm) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// start starts a node's process, unless it has one. It does what package overlay does for a membership.
func (s *modelSwarm) start(m *machine) {
	if m.run != nil || m.vanished {
		return
	}
	r, addr := &run{store: directory.NewStore(), done: make(chan struct{})}, m.addr
	keys, err := crypto.NewKeys()
	s.must(err)
	r.identity, err = keys.Identify(m.cred)
	s.must(err)
	log := slog.New(slog.NewTextHandler(&s.log, &slog.HandlerOptions{Level: slog.LevelDebug})).With("node", m.id)
	r.engine, err = crypto.New(crypto.Config{
		Identity: func() *crypto.Identity { return r.identity }, Log: log,
		Send: func(to netip.Addr, b []byte) { s.sendDatagram(r, addr, to, b) },
	})
	s.must(err)
	r.roster = roster.New(r.engine, r.store)
	r.Discovery, err = New(Config{AdvertiseAddr: addr, StateDir: m.dir, Store: r.store, Log: log, listen: s.listenFor(r)}, r.roster)
	s.must(err)
	routeLogs(slog.New(slog.DiscardHandler)) // the libraries have one log for all nodes
	st := r.identity.Statement()
	s.must(r.SetIdentity(directory.Identity{NodeID: st.NodeID, Static: st.Static, Record: st.Record, Signature: st.Signature}, r.identity.SignEndpoint))
	r.OnRevocations(s.ca.verify, func(ids []string) { r.roster.Remove(ids) })
	m.run = r
	processes.Store(addr, r)
	s.tell(m, m.told)
	for _, ep := range m.endpoints {
		s.announce(m, ep)
	}
	s.launch(r)
}

func (s *modelSwarm) launch(r *run) {
	gossip, endGossip := context.WithCancel(context.Background())
	rest, endRest := context.WithCancel(context.Background())
	changes, unsubscribe := r.store.Subscribe()
	r.cancel = endGossip
	s.runs.Go(func() { _ = r.engine.Run(rest) })
	s.runs.Go(func() {
		for range changes {
			r.roster.Update()
		}
	})
	s.runs.Go(func() {
		defer close(r.done)
		defer endRest()
		defer unsubscribe()
		if err := r.Run(gossip); err != nil {
			s.t.Error(err)
		}
	})
}

// listenFor gives a killed process, whose goroutines go on for a while, only closed ports.
func (s *modelSwarm) listenFor(r *run) func(*Config) (memberlist.NodeAwareTransport, error) {
	return func(cfg *Config) (memberlist.NodeAwareTransport, error) {
		if r.killed.Load() {
			p := s.net.newPort(cfg)
			return p, p.Shutdown()
		}
		return s.net.listen(cfg)
	}
}

// stop ends a node's process in good order.
func (s *modelSwarm) stop(m *machine) {
	if r := m.run; r != nil && !s.net.isFrozen(m.addr) {
		r.cancel()
		<-r.done
		processes.Delete(m.addr)
		m.run = nil
	}
}

// kill imitates SIGKILL: the node tells no peer that it leaves, and saves nothing more.
func (s *modelSwarm) kill(m *machine) {
	r := m.run
	if r == nil || s.net.isFrozen(m.addr) {
		return
	}
	synctest.Wait() // until the process has finished its writes
	dir := s.t.TempDir()
	for _, name := range []string{keysFile, peersFile, revocationsFile} {
		if data, err := os.ReadFile(r.path(name)); err == nil {
			s.must(os.WriteFile(dir+"/"+name, data, 0o600))
		}
	}
	r.killed.Store(true)
	if p := s.net.port(netip.AddrPortFrom(m.addr, DefaultPort).String()); p != nil {
		s.must(p.Shutdown())
	}
	processes.Delete(m.addr)
	r.cancel()
	m.run, m.dir = nil, dir
}

// close ends all processes, and waits for the libraries' goroutines.
func (s *modelSwarm) close() {
	for _, m := range s.machines {
		s.net.mend(m.addr)
		s.kill(m)
	}
	s.runs.Wait()
	time.Sleep(time.Minute)
}

func (s *modelSwarm) sendDatagram(r *run, from, to netip.Addr, b []byte) {
	if r.killed.Load() {
		return
	}
	b = slices.Clone(b)
	s.net.send(from, to, func() {
		if receiver, ok := processes.Load(to); ok {
			receiver.(*run).receive(from, b)
		}
	})
}

// receive does with a datagram what the data plane does.
func (r *run) receive(from netip.Addr, b []byte) {
	if kind, _ := crypto.ParseType(b); kind != crypto.Transport {
		r.engine.HandleHandshake(from, b)
		return
	}
	var o crypto.Opened
	session := r.engine.Receiving(crypto.Index(b))
	if session == nil || session.Open(b, len(b), &o) != 1 {
		return
	}
	if session.Accept(o.Counters[:1], o.Fresh[:1]); o.Fresh[0] {
		session.Opened(from)
		if len(o.Plaintexts[0]) > 0 {
			r.heard.Store(session.Peer().NodeID(), time.Now())
		}
	}
}

// talk sends one datagram of data from a node to each other node on its encrypted networks.
func (s *modelSwarm) talk(m *machine) {
	for _, other := range s.partners(m) {
		peer := m.run.engine.Peer(other.id, crypto.Auto)
		peer.Want()
		if session := peer.Sending(); session != nil {
			if counter, ok := session.Reserve(1); ok {
				b := make([]byte, crypto.Overhead+1)
				session.Seal(b, len(b), counter)
				s.sendDatagram(m.run, m.addr, session.Addr(), b)
			}
		}
	}
}

// partners returns the other members that share an encrypted network with a node.
func (s *modelSwarm) partners(m *machine) []*machine {
	return slices.DeleteFunc(s.members(), func(other *machine) bool {
		return other == m || !slices.ContainsFunc(historyNetworks[2:], func(n NetworkConfig) bool { return m.isOn(n) && other.isOn(n) })
	})
}

func (s *modelSwarm) members() []*machine {
	return slices.DeleteFunc(slices.Clone(s.machines), func(m *machine) bool { return m.expelled || m.vanished })
}

func (m *machine) isOn(n NetworkConfig) bool {
	return slices.ContainsFunc(slices.Collect(maps.Keys(m.endpoints)), n.Subnets[0].Prefix.Contains)
}

func (s *modelSwarm) isAwake(m *machine) bool { return m.run != nil && !s.net.isFrozen(m.addr) }

// announce gives a node an endpoint, or changes it.
func (s *modelSwarm) announce(m *machine, ep directory.Endpoint) {
	m.endpoints[ep.Addr] = ep
	if n := networkOf(ep.Addr); m.run != nil {
		s.must(m.run.JoinNetwork(n))
		s.must(m.run.AddEndpoint(n.ID, ep))
	}
}

// withdraw ends an endpoint. With its last one the node leaves the network.
func (s *modelSwarm) withdraw(m *machine, ep directory.Endpoint) {
	delete(m.endpoints, ep.Addr)
	if n := networkOf(ep.Addr); m.run != nil {
		s.must(m.run.RemoveEndpoint(n.ID, ep.ID))
		if !m.isOn(n) {
			m.run.LeaveNetwork(n.ID)
		}
	}
}

func (d *decisions) keys() (gossip []Key, epochs []crypto.Epoch) {
	for _, tag := range d.ring {
		key := binary.BigEndian.AppendUint64(make([]byte, 8), tag)
		gossip = append(gossip, Key{Subsystem: SubsystemGossip, Tag: tag + d.shift, Key: key})
		epochs = append(epochs, crypto.Epoch{Tag: tag + d.shift, Key: bytes.Clone(key)})
	}
	return gossip, epochs
}

// tell gives a node the managers' decisions.
func (s *modelSwarm) tell(m *machine, d decisions) {
	m.told = d
	gossip, epochs := d.keys()
	s.must(m.run.SetKeys(gossip))
	m.run.engine.SetEpochs(epochs)
	m.run.Join(d.entry)
	if slices.Index(s.machines, m) >= s.managers {
		return
	}
	s.must(m.run.PublishServices(d.services))
	var list []crypto.Revocation
	for _, id := range d.removed {
		r, err := crypto.SignRevocation(m.cred, id, time.Now())
		s.must(err)
		list = append(list, r)
	}
	s.must(m.run.PublishRevocations(list))
}

func (s *modelSwarm) rotate() {
	s.clock++
	s.ring, s.rotated = append(slices.Clone(s.ring[1:]), s.clock), time.Now()
}

func (s *modelSwarm) expel(m *machine) {
	m.expelled = true
	s.removed, s.rotations = append(slices.Clone(s.removed), m.id), 3
}

// manage does the leader's work: it replaces the keys after a removal, and tells its decisions to the nodes that reach it.
func (s *modelSwarm) manage() {
	leader := s.machines[0]
	if !s.isAwake(leader) {
		return
	}
	for _, m := range s.machines {
		if !slices.Contains(s.removed, m.id) && leader.run.roster.IsRemoved(m.id) {
			s.expel(m) // a restore had undone its removal
		}
	}
	if s.rotations > 0 && time.Since(s.rotated) >= 10*time.Second {
		s.rotations--
		s.rotate()
	}
	for _, m := range s.machines {
		inSession := s.isAwake(m) && s.net.connects(m.addr, leader.addr) && !slices.Contains(s.removed, m.id)
		if inSession && fmt.Sprint(m.told) != fmt.Sprint(s.decisions) {
			s.tell(m, s.decisions)
		}
	}
}

// pass lets time pass, in which the managers and the tasks do their work.
func (s *modelSwarm) pass(d time.Duration) {
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(min(time.Until(end), max(d/100, pollGap))) {
		s.manage()
		for _, m := range s.members() {
			if s.talking && s.isAwake(m) {
				s.talk(m)
			}
		}
	}
}
