package e2e

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// removalLimit is the time in which the others must close their sessions with a removed
// node. Only `make soak` checks the real limit, because a busy machine may take longer.
func removalLimit() time.Duration {
	if tier.Soaking() {
		return 5 * time.Second
	}
	return patience
}

// TestRemovedNode removes a node by force while it cannot reach its manager. The
// others, including a worker, close their sessions within five seconds. After a restart
// the removed node cannot open any, not even with a node that was disconnected during
// the removal.
func TestRemovedNode(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	nodes := threeNodes(t, hosts, addrs)
	m, away, removed := nodes[0], nodes[1], nodes[2]
	hosts[0].Addr("ens3", "192.0.2.14/24")
	near := newNode(t, hosts[0], "n4", "192.0.2.14").up(m.joinArgs()...)
	m.must("network", "create", "-d", "overlay", "--attachable", "--opt", "encrypted", "sealed")
	m.must("network", "create", "-d", "overlay", "--attachable", "plain")
	var agents [4]*sandbox
	for i, n := range []*node{m, away, removed, near} {
		agents[i] = n.startAgent("--network", "sealed", "--name", fmt.Sprintf("a%d", i+1))
	}
	wire := tapCanaries(t, "ens3", m, hosts[:]...)
	exchange := func(from, to int) error { return agents[from].ask(nil, "canary", agents[to].addr(), canary) }
	for _, pair := range [][2]int{{0, 1}, {1, 2}, {2, 0}, {3, 2}} {
		eventually.NoError(agents[pair[0]].node.t, "an exchange", func() error { return exchange(pair[0], pair[1]) })
	}
	id := removed.status().NodeID

	removed.cutOffFrom(m)
	away.host.Down("ens3")
	began := time.Now()
	m.must("node", "rm", "--force", id)
	for _, n := range []*node{m, near} {
		eventually.Within(removalLimit()-time.Since(began)).NoError(n.t, "the session is closed", func() error { return closed(n, removed, id) })
		t.Logf("closed by %s %v after the removal", n.name, time.Since(began).Round(10*time.Millisecond))
	}
	for _, pair := range [][2]int{{0, 2}, {2, 3}} {
		if err := exchange(pair[0], pair[1]); err == nil {
			t.Errorf("an exchange of %s with %s after the removal", agents[pair[0]].node.name, agents[pair[1]].node.name)
		}
	}

	away.host.Up("ens3")
	began = time.Now()
	eventually.NoError(away.t, "the disconnected node learns of the removal", func() error { return closed(away, removed, id) })
	t.Logf("closed by the disconnected node %v after it was back", time.Since(began).Round(10*time.Millisecond))
	eventually.NoError(away.t, "those who stay talk", func() error { return exchange(0, 1) })

	// It has new keys and its old certificate.
	refusals := func() uint64 { r := m.status().Sealing.Refusals; return r["revoked"] + r["epoch"] }
	refused := refusals()
	removed.kill()
	removed.up()
	for _, n := range []*node{m, away, near} {
		if err := closed(n, removed, id); err != nil {
			t.Errorf("%s, after the removed node's restart: %v", n.name, err)
		}
	}
	eventually.NoError(m.t, "a removed node's handshake is refused", func() error {
		if refusals() == refused {
			return fmt.Errorf("%v", m.status().Sealing.Refusals)
		}
		return nil
	})
	// A restarted node remembers the removed nodes.
	away.kill()
	away.up()
	if s := away.status().Sealing; !slices.Contains(s.Revoked, id) {
		t.Errorf("after its restart %s knows of no removal: %+v", away.name, s)
	}
	if err := closed(away, removed, id); err != nil {
		t.Error(err)
	}
	eventually.NoError(away.t, "those who stay talk after a restart", func() error { return exchange(1, 0) })
	wire.expectUnseen(canary, "VXLAN of sealed")
}

// closed returns an error unless a node has no session with a removed one, and knows
// the reason.
func closed(n, removed *node, id string) error {
	s := n.status()
	for _, p := range s.Peers {
		if p.IP.String() == removed.addr && slices.ContainsFunc(p.Sessions, func(s types.Session) bool { return s.Established }) {
			return fmt.Errorf("sessions %+v", p.Sessions)
		}
	}
	if s.Sealing == nil || !slices.Contains(s.Sealing.Revoked, id) {
		return errors.New("the removal is not known")
	}
	return nil
}

// TestExpelledWorker removes a running worker by force. The worker reports it. The
// others remove it from a plain network at once, since its addresses may be assigned
// again.
func TestExpelledWorker(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	m := newNode(t, hosts[0], "n1", addrs[0]).up()
	join := m.joinArgs()
	w := newNode(t, hosts[1], "n2", addrs[1]).up(join...)
	m.must("network", "create", "-d", "overlay", "--attachable", "plain")
	here := m.startAgent("--network", "plain")
	w.startAgent("--network", "plain", "--name", "there")
	here.waitNames("there", 1)
	m.must("node", "rm", "--force", w.status().NodeID)
	eventually.NoError(m.t, "the network is without it", func() error {
		for _, n := range m.status().Networks {
			if n.Peers > 0 {
				return fmt.Errorf("%+v", n)
			}
		}
		return nil
	})
	eventually.NoError(w.t, "it says so", func() error {
		if r := w.run("status", "--wait=1s"); r.code == 0 || !strings.Contains(r.stderr, "was removed from its swarm") {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
	if r := w.run(append([]string{"up"}, join...)...); r.code == 0 || !strings.Contains(r.stderr, "swarm leave\n") {
		t.Errorf("up --join of a node that is up: %+v", r)
	}
	w.down()
	there := w.up(join...).startAgent("--network", "plain", "--name", "there")
	here.waitNames("there", 1)

	// A killed node does not notice its removal. Its remaining processes must not
	// appear again when it restarts.
	id := w.status().NodeID
	w.kill()
	m.must("node", "rm", "--force", id)
	w.up(join...)
	eventually.NoError(w.t, "what it had left running ends", func() error {
		if !there.ended() {
			return errors.New("it runs")
		}
		return nil
	})
	w.startAgent("--network", "plain", "--name", "there")
	here.waitNames("there", 1)
}
