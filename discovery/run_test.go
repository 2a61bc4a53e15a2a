package discovery

import (
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/moby/moby/v2/daemon/libnetwork/networkdb"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/discovery/internal/netdb"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// A restingNode is alone and has no work left. It has endpoint 1 on a plain and on an encrypted network.
type restingNode struct {
	*steppedNode
	plain, sealed *network
	swarm         *testSwarm
	own, other    *member // they are in session
	log           testLog
}

// atRest runs a test in virtual time with a restingNode.
func atRest(t *testing.T, test func(*testing.T, *restingNode)) {
	inVirtualTime(t, func(t *testing.T) {
		n, s := &restingNode{steppedNode: startStepped(t), swarm: newTestSwarm(t)}, new(sessions)
		n.awaitKeysSaved(testTimeout)
		n.loop.cfg.Log = slog.New(slog.NewTextHandler(&n.log, nil))
		n.own, n.other = n.identify(n.swarm, "own", s), n.swarm.member("other", "ovndbbbbbbbb", "127.2.0.1")
		s.proven["other"] = n.other.identity()
		n.joinSealed(0)
		n.join(1)
		n.add(0, 1)
		n.add(1, 1)
		n.sealed, n.plain = n.networks[testNet(0).ID], n.networks[testNet(1).ID]
		n.reconcile()
		n.rest()
		test(t, n)
	})
}

// rest does the work that is due.
func (n *restingNode) rest() {
	n.reconcile()
	n.loop.tickNow()
	n.loop.publishDirty()
	n.loop.saveNews()
	n.loop.tickNow() // schedules the next one without that work
	for len(n.wake) > 0 {
		<-n.wake
	}
}

// hear gives the loop an event of NetworkDB.
func (n *restingNode) hear(networkID, table, key string, value []byte) {
	n.loop.learn(networkdb.WatchEvent{NetworkID: networkID, Table: table, Key: key, Value: value})
}

// orphan gives the node a claim of the other one without an entry.
func (n *restingNode) orphan() {
	n.hear(n.sealed.cfg.ID, peerTable, "ep", n.other.claim("ep", ownedIP))
	n.hear(n.sealed.cfg.ID, peerTable, "ep", nil) // before any snapshot has examined it
	n.rest()
}

func (n *restingNode) savedPeers() (s savedPeers) {
	if err := load(n.path(peersFile), &s); err != nil {
		n.t.Error(err)
	}
	return s
}

func wantError(t *testing.T, err error, text string) {
	t.Helper()
	if !strings.Contains(fmt.Sprint(err), text) {
		t.Errorf("error %v, want one with %q", err, text)
	}
}

// Periodic ticks and later changes would hide a missing step, so each change is checked for the work that it causes.
func TestWorkOfEachChange(t *testing.T) {
	t.Parallel()
	type node = *restingNode
	sealed, plain, junk := testNet(0).ID, testNet(1).ID, []byte{0xff}
	location := peerRecord(t, "10.11.0.9/16", "02:42:0a:0b:00:09", "127.2.0.1")
	hearLocation := func(n node) { n.hear(plain, peerTable, "ep", location) }
	for name, c := range map[string]struct {
		before, change func(node)
		want           string
	}{
		"a tick":                         {nil, func(n node) { n.loop.tick() }, ""},
		"the same keys":                  {nil, func(n node) { n.SetKeys(testKeys(1, 2, 3)) }, ""},
		"new keys":                       {nil, func(n node) { n.SetKeys(testKeys(2, 3, 4)) }, "announce"},
		"a network":                      {nil, func(n node) { n.join(2) }, "announce published"},
		"a network again":                {nil, func(n node) { n.join(1) }, "announce published"},
		"leaving":                        {nil, func(n node) { n.LeaveNetwork(plain) }, "announce save"},
		"leaving slowly":                 {nil, func(n node) { n.LeaveNetwork(sealed); n.rest(); n.loop.tick() }, "announce ticks"},
		"a network before gossip has it": {nil, func(n node) { n.join(2); n.hear(testNet(2).ID, identityTable, "k", nil) }, "announce published"},
		"a lost endpoint's node is back": {nil, func(n node) {
			n.plain.noteLost("ep", &locationRecord{addr: innerIP, vtep: n.addr()})
			n.loop.tick()
		}, "ticks"},
		"applying a drain":        {nil, func(n node) { n.plain.acks.marks = []mark{{1, []uint64{7}}}; n.Applied(plain, 1) }, "announce notified"},
		"the next turn of drains": {nil, func(n node) { n.plain.acks.applied = []uint64{7}; n.loop.tick() }, "announce"},
		"a contested revocation": {
			func(n node) { n.PublishRevocations([]crypto.Revocation{n.swarm.revocation("own", "gone")}) },
			func(n node) { n.hear(swarmNetwork, revocationTable, "gone.own", nil) }, "ticks",
		},
		"a dispute": {nil, func(n node) {
			n.hear(sealed, peerTable, "a", n.other.claim("a", ownedIP))
			n.hear(sealed, peerTable, "b", n.other.claim("b", ownedIP))
			n.rest()
		}, "published ticks"},
		"unknown networks": {nil, func(n node) {
			n.LeaveNetwork("x")
			n.Applied("x", 1)
			n.hear("x", revocationTable, "k", junk)
			n.hear("x", serviceTable, "k", junk)
		}, ""},
		"unknown events": {nil, func(n node) { n.hear(plain, "x", "k", junk); n.hear(plain, partTable, "k.0", nil) }, ""},
		"an endpoint":    {nil, func(n node) { n.add(1, 2) }, "announce published"},
		"its removal":    {nil, func(n node) { n.RemoveEndpoint(plain, testEP(1, 1).ID) }, "announce published"},
		"a drain":        {nil, func(n node) { n.beginDrain(plain, testEP(1, 1).ID) }, "announce published"},
		"applying":       {nil, func(n node) { n.Applied(plain, 1) }, "notified"},
		"groups":         {nil, func(n node) { n.SetGroups(plain, []netip.Addr{netip.MustParseAddr("239.0.0.1")}) }, "announce"},
		"an identity":    {nil, func(n node) { n.identify(n.swarm, "own", new(sessions)) }, "announce published"},
		"roots":          {nil, func(n node) { n.OnRevocations(n.swarm.verify, nil) }, "announce"},
		"revocations":    {nil, func(n node) { n.PublishRevocations(nil) }, "announce"},
		"a service": {nil, func(n node) {
			n.PublishServices([]ServiceNames{{ID: "id", Name: "web", Networks: map[string][]string{plain: nil}}})
			n.loop.updateServices()
		}, "announce snapshot"},
		"a record":           {nil, hearLocation, "save snapshot"},
		"the same record":    {hearLocation, hearLocation, ""},
		"a bad record":       {nil, func(n node) { n.hear(plain, appliedTable, "k", junk) }, "notified refused"},
		"a bad service":      {nil, func(n node) { n.hear(swarmNetwork, serviceTable, "k", junk) }, "refused"},
		"another's identity": {nil, func(n node) { n.hear(plain, identityTable, n.other.name, n.other.entry(plain)); n.loop.tick() }, "save snapshot"},
		"a contested entry":  {nil, func(n node) { n.hear(sealed, peerTable, testEP(0, 1).ID, nil) }, "ticks"},
		"its defence":        {nil, func(n node) { n.hear(sealed, peerTable, testEP(0, 1).ID, nil); n.loop.tick() }, ""},
		"a due deletion":     {hearLocation, func(n node) { n.plain.delayedDeletes["ep"] = time.Now(); n.loop.watchNetworks() }, "save snapshot"},
		"a lost endpoint's end": {hearLocation, func(n node) {
			n.plain.noteLost("earlier", n.plain.remote["ep"].location)
			n.loop.watchNetworks()
		}, "snapshot"},
		"the first answer": {nil, func(n node) { n.loop.noteReached() }, "snapshot"},
		"an orphan":        {node.orphan, func(node) {}, "ticks"},
		"its release": {node.orphan, func(n node) {
			n.loop.learnReport(netdb.Report{Deleted: []netdb.Entry{{Table: peerTable, Network: sealed, Key: "ep", Value: n.other.claim("ep", ownedIP, released)}}})
		}, "save snapshot ticks"},
		"its tombstone": {node.orphan, func(n node) {
			n.loop.gossip.db.Bury([]netdb.Entry{{Table: peerTable, Network: sealed, Key: "ep", Value: n.other.claim("ep", ownedIP, released)}})
			n.hear(sealed, peerTable, "ep", nil)
			n.loop.publishDirty()
		}, "published save"},
		"a throttled network": {nil, func(n node) {
			n.loop.markDirty(sealed)
			n.sealed.work.spend(examineBurst, time.Now())
			n.loop.publishDirty()
		}, "snapshot"},
	} {
		t.Run(name, func(t *testing.T) {
			atRest(t, func(t *testing.T, n *restingNode) {
				if c.before != nil {
					c.before(n)
					n.rest()
				}
				version, news := n.version, n.news
				c.change(n)
				pending, _ := n.loop.pendingWork(time.Now())
				work := map[string]bool{
					"announce": len(n.wake) > 0, "published": n.version != version, "save": n.dirtyPeers, "ticks": pending,
					"snapshot": len(n.loop.dirty) > 0 && n.loop.delay.Stop(), "notified": wakeup.Closed(news),
					"refused": n.Status().BadRecords > 0 && strings.Contains(n.log.String(), "record refused"),
				}
				maps.DeleteFunc(work, func(_ string, is bool) bool { return !is })
				if got := strings.Join(slices.Sorted(maps.Keys(work)), " "); got != c.want {
					t.Errorf("the work is %q, want %q", got, c.want)
				}
			})
		})
	}
}

func TestWrongCallsChangeNothing(t *testing.T) {
	atRest(t, func(t *testing.T, n *restingNode) {
		badName := testEP(0, 2)
		badName.Name = "\xff"
		wantError(t, n.SetKeys(nil), "no key")
		wantError(t, n.JoinNetwork(NetworkConfig{ID: "id"}), "VXLAN ID")
		wantError(t, n.AddEndpoint("x", testEP(0, 2)), "not joined")
		wantError(t, n.AddEndpoint(n.sealed.cfg.ID, badName), "UTF-8")
		wantError(t, n.RemoveEndpoint(n.sealed.cfg.ID, "x"), "does not belong")
		for want, s := range map[string]ServiceNames{
			"slash":     {ID: "a/b"},
			`"a b"`:     {ID: "id", Name: "a b"},
			"too large": {ID: "id", Name: strings.Repeat("a", maxRecord)},
			`"c d"`:     {ID: "id", Networks: map[string][]string{"net": {"c d"}}},
			"aliases":   {ID: "id", Networks: map[string][]string{"net": make([]string, maxAliases+1)}},
		} {
			wantError(t, n.PublishServices([]ServiceNames{s}), want)
		}
		if len(n.wake) > 0 || n.find(0, 2) != nil {
			t.Error("something has changed")
		}
	})
}

// Beside a legacy node, an earlier run at this node's address displaces it. It then starts gossip again.
func TestDisplacedNodeStartsAgain(t *testing.T) {
	atRest(t, func(t *testing.T, n *restingNode) {
		others, former := startNodes(t, 2), n.Name()
		for i, other := range others {
			other.join(1)
			other.add(1, 2+i)
		}
		n.Join([]string{others[0].addr().String()})
		n.until("the others' records", func() bool {
			return len(n.plain.members) == 3 && n.plain.isLearned() && n.find(1, 2) != nil && n.find(1, 3) != nil
		})

		n.loop.gossip.self = "displaced" // so the node in gossip seems to be another run
		n.loop.tickNow()
		n.loop.noteReached()
		if s := n.Status(); s.Name == former || n.find(1, 1).NodeID != s.Name || s.Remembered != 2 || !slices.Equal(n.loop.former, []string{former}) {
			t.Errorf("status %+v, former names %v", s, n.loop.former)
		}
		others[1].stop() // the new gossip never hears of it
		n.until("both sides know the new state", func() bool {
			ep := others[0].find(1, 1)
			return ep != nil && ep.NodeID == n.Name() && n.Status().Remembered == 0 && n.find(1, 2) != nil && n.find(1, 3) == nil
		})

		w, _ := n.beginDrain(n.plain.cfg.ID, testEP(1, 1).ID)
		n.until("the drain ends", func() bool {
			others[0].Applied(n.plain.cfg.ID, others[0].store.Load(n.plain.cfg.ID).Version)
			waits, err := n.checkDrain(w)
			if err != nil {
				t.Error(err)
			}
			return waits == nil
		})
	})
}

// Without a manager's answer attempts back off, and new managers are tried at once.
func TestJoinsBackOff(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		var dials atomic.Int32
		n := startConfig(t, Config{AdvertiseAddr: freshAddr(), StateDir: t.TempDir(), listen: func(*Config) (memberlist.NodeAwareTransport, error) {
			return refusingPort{dials: &dials}, nil
		}})
		n.SetKeys(testKeys(1))
		time.Sleep(10 * time.Second)

		// After a node has left, a success is checked again soon: the manager may be leaving too.
		n.nodeLeft <- struct{}{}
		synctest.Wait()
		n.mu.Lock()
		n.managers = []string{freshAddr().String()}
		n.mu.Unlock()
		if time.Sleep(2 * maxJoinInterval); dials.Load() == 0 {
			t.Error("no second check")
		}

		for range 2 {
			dials.Store(0)
			manager := freshAddr().String()
			for range 10 {
				n.Join([]string{manager, manager + ":2377", n.addr().String()})
				time.Sleep(time.Second)
			}
			if got := dials.Load(); got != 7 {
				t.Errorf("%d attempts in 10 s, want 7", got)
			}
		}
	})
}

// A refusingPort is a transport that cannot reach any node.
type refusingPort struct {
	noSockets
	dials *atomic.Int32
}

func (p refusingPort) DialAddressTimeout(memberlist.Address, time.Duration) (net.Conn, error) {
	p.dials.Add(1)
	return nil, syscall.ECONNREFUSED
}

func TestNewConfigurationKeepsTheState(t *testing.T) {
	atRest(t, func(t *testing.T, n *restingNode) {
		cfg, ep := sealedNet(0), testEP(0, 1)
		n.hear(cfg.ID, identityTable, n.other.name, n.other.entry(cfg.ID))
		n.sealed.noteLost("lost", &locationRecord{addr: innerIP})
		cfg.Subnets = testNet(2).Subnets
		n.JoinNetwork(cfg)
		if snap := n.store.Load(cfg.ID); n.find(0, 1) == nil || len(snap.Identities) != 1 || !snap.IsLost(innerIP, "") {
			t.Errorf("unexpected snapshot %+v", snap)
		}
		wantError(t, n.Drain(t.Context(), cfg.ID, ep.ID), "no subnet")
	})
}
