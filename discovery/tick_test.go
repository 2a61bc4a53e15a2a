package discovery

import (
	"net/netip"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// Once nothing is pending, the loop sleeps. It still learns of a change at once.
func TestLoopRests(t *testing.T) { inVirtualTime(t, testLoopRests) }

func testLoopRests(t *testing.T) {
	swarm, s := newTestSwarm(t), new(sessions)
	other, networks := startOther(t, swarm, s)
	n := startStepped(t)
	n.Join([]string{other.addr().String()})
	n.identify(swarm, "resting", s)
	for _, cfg := range networks {
		if err := n.JoinNetwork(cfg); err != nil {
			t.Fatal(err)
		}
	}
	n.until("no tick is due", func() bool {
		if !n.knows(0) || !n.knows(1) {
			return false
		}
		n.loop.tickNow()
		return n.loop.ticker.next.Sub(n.loop.ticker.last) == idleLookInterval
	})
	n.loop.tickSoon()
	if due := time.Until(n.loop.ticker.next); due > lookInterval {
		t.Errorf("after a change the next tick is due in %v", due)
	}
}

func TestIdle(t *testing.T) {
	t.Parallel()
	n := startStepped(t)
	n.join(0)
	expect := func(what string, want bool) {
		t.Helper()
		if got := n.isIdle(); got != want {
			t.Errorf("%s: idle is %t, want %t", what, got, want)
		}
	}
	balancer, proxy := testEP(0, 1), testEP(0, 2)
	balancer.Kind, proxy.ClientOnly = directory.LoadBalancer, true
	for _, ep := range []directory.Endpoint{balancer, proxy} {
		if err := n.AddEndpoint(testNet(0).ID, ep); err != nil {
			t.Fatal(err)
		}
	}
	expect("with a load balancer and a proxy", true)
	n.add(0, 3)
	expect("with a task", false)
	if err := n.RemoveEndpoint(testNet(0).ID, testEP(0, 3).ID); err != nil {
		t.Fatal(err)
	}
	expect("after the task", true)
	if err := n.PublishServices([]ServiceNames{}); err != nil {
		t.Fatal(err)
	}
	expect("as a manager", false)
}

// A network stays young while the first sync is outstanding, but not for ever.
func TestSlowSyncProlongsYouth(t *testing.T) {
	t.Parallel()
	n, err := newNetwork(testNet(0), self{name: "self", vtep: netip.MustParseAddr("192.0.2.1"), trust: noTrust()})
	if err != nil {
		t.Fatal(err)
	}
	joined := time.Now()
	n.learningUntil = joined.Add(learningTimeout)
	now := joined
	for ; now.Before(n.learningUntil) && now.Sub(joined) < time.Minute; now = now.Add(lookInterval) {
		n.updateLearning(true, joined, now)
	}
	if young := now.Sub(joined); young < 2*learningTimeout || young > maxLearningTime {
		t.Errorf("young for %v, want nearly %v", young, maxLearningTime)
	}
	if !n.updateLearning(false, joined, now) || !n.learningUntil.IsZero() {
		t.Error("still learning after the sync")
	}
}

// A node asks another one on its network for its records once, and only when they are overdue.
func TestUntoldNodeIsAsked(t *testing.T) { inVirtualTime(t, testUntoldNodeIsAsked) }

func testUntoldNodeIsAsked(t *testing.T) {
	n := startStepped(t)
	n.join(0)
	n.reconcile()
	g, net := n.loop.gossip, n.networks[testNet(0).ID]
	m := g.networks[testNet(0).ID]
	silent := directory.NewName()
	m.synced, m.nodes = true, []string{silent}
	net.members, net.learningUntil = map[netip.Addr]string{freshAddr(): silent}, time.Time{}
	now := time.Now()
	for _, c := range []struct {
		after          time.Duration
		waiting, asked bool
	}{
		{0, true, false},
		{untoldDelay / 2, true, false},
		{2 * untoldDelay, true, true},
		{3 * untoldDelay, false, true},
	} {
		g.syncMissingRecords(m, net, now.Add(c.after))
		if waiting := m.missingRecords.node != ""; waiting != c.waiting || m.missingRecords.asked[silent] != c.asked {
			t.Errorf("after %v: %+v, want waiting %t and asked %t", c.after, m.missingRecords, c.waiting, c.asked)
		}
	}
}

func TestTimeOfTheNextTick(t *testing.T) {
	atRest(t, func(t *testing.T, n *restingNode) {
		l := n.loop
		expect := func(what string, want time.Duration) {
			t.Helper()
			began := time.Now()
			select {
			case <-l.ticker.timer.C:
			case <-time.After(time.Minute):
			}
			if time.Since(began) != want {
				t.Errorf("%s: a tick after %v, want %v", what, time.Since(began), want)
			}
			l.tickNow()
		}
		expect("at rest", idleLookInterval)
		if l.tickSoon(); l.changes != nil {
			t.Error("further changes wake the loop")
		}
		expect("a change right after a tick", lookInterval)
		if l.changes == nil {
			t.Error("changes no longer wake the loop")
		}
		time.Sleep(time.Second)
		l.tickSoon()
		expect("a later change", publishDelay)
		time.Sleep(time.Second)
		l.idle, l.crowded = true, true
		l.tickSoon()
		expect("at an idle node in a crowd", crowdedPublishDelay)

		n.join(2)
		n.reconcile()
		l.tickSoon()
		expect("on a young network", learningLookInterval)
		l.tickSoon()
		expect("after its youth", lookInterval)
		n.orphan()
		expect("with pending work", lookInterval)
	})
}

func TestDepartureWakesTheSearchForManagers(t *testing.T) {
	atRest(t, func(t *testing.T, n *restingNode) {
		n.loop.gossip.cancel() // so that the signal stays
		n.loop.gossip.joining.Wait()
		n.loop.gossip.cancel = func() {}
		n.status.Nodes, n.loop.clustered = []Node{{Name: "gone"}}, time.Now()
		if n.loop.watchCluster(); len(n.nodeLeft) == 0 || !n.loop.clustered.IsZero() || !n.Status().Running {
			t.Errorf("%d signals, in a cluster since %v, status %+v", len(n.nodeLeft), n.loop.clustered, n.Status())
		}
	})
}
