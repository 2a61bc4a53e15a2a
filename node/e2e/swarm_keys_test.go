package e2e

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestRemovalAmongReleases removes a node that reaches no manager, and so never hears of it. The others
// stop talking to it, and replace the swarm's keys under steady requests. One of them runs the previous release, and
// one reaches no manager, so that the keys wait for the user.
func TestRemovalAmongReleases(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	hosts, addrs := threeMachines(t, privateLAN, 24)
	m := newNode(t, hosts[0], "n1", addrs[0]).up()
	join := m.joinArgs()
	hosts[0].Addr("ens3", "192.168.50.14/24")
	old := newNode(t, hosts[0], "old", "192.168.50.14")
	old.exe = newestRelease(t)
	old.up(join...)
	away, removed := newNode(t, hosts[1], "away", addrs[1]).up(join...), newNode(t, hosts[2], "removed", addrs[2]).up(join...)
	m.must("network", "create", "--attachable", "plain")
	m.must("network", "create", "--attachable", "--opt", "encrypted", "sealed")
	var clients []*sandbox
	for _, network := range []string{"plain", "sealed"} {
		m.serve("db-"+network, "--network", network, "--constraint", "node.hostname==old", "ovnd/whoami")
		m.serve("web-"+network, "--network", network, "--mode", "global", "--constraint", "node.hostname!=away", "ovnd/whoami")
		c := m.startAgent("--network", network, "--name", "at-"+network)
		c.waitNames("tasks.web-"+network, 3)
		c.waitFetch("http://db-"+network+"/", 1)
		clients = append(clients, c)
	}
	plain, sealed := clients[0], clients[1]
	outcast, waiting := removed.startAgent("--network", "plain"), away.startAgent("--network", "sealed")
	reaches := func(from, to *sandbox) error { return from.ask(nil, "canary", to.addr(), canary) }
	eventually.NoError(m.t, "the node reaches the network before its removal", func() error { return reaches(outcast, plain) })
	before := m.status().Sealing.Epochs

	withoutManagers(t, removed.host)
	restore := withoutManagers(t, away.host)
	m.waitPrints("down", "node", "inspect", "--format", "{{.Status.State}}", "away")
	plain.mustAsk(nil, "steady", "http://db-plain/")
	sealed.mustAsk(nil, "steady", "http://db-sealed/")
	if r := m.run("node", "rm", "--force", "removed"); r.code != 0 || !strings.Contains(r.stderr, "would cut them off: away.") {
		t.Fatalf("node rm: %+v", r)
	}
	began := time.Now()
	// The node's tasks are gone while it still has keys of gossip.
	eventually.Within(removalLimit()).NoError(m.t, "the removed node is no peer", func() error { return lacksPeer(m, removed) })
	t.Logf("no peer after %v", time.Since(began).Round(10*time.Millisecond))
	plain.waitNames("tasks.web-plain", 2)
	sealed.waitNames("tasks.web-sealed", 2)
	if reaches(outcast, plain) == nil {
		t.Error("the removed node reaches a plain network")
	}

	m.waitWarning(types.WarnKeysWaiting)
	if eventually.Within(30 * time.Second).Holds(func() bool { return m.hasKeysAfter(before) == nil }) {
		t.Error("the keys do not wait")
	}
	// It gets no address without a manager, but it still learns names from the others.
	m.startAgent("--network", "sealed", "--name", "later")
	waiting.waitNames("later", 1)
	if r := m.run("swarm", "update", "--replace-keys"); r.code != 0 || !strings.Contains(r.stderr, "reach no manager: away.") {
		t.Fatalf("swarm update: %+v", r)
	}
	began = time.Now()
	eventually.Within(2*time.Minute).NoError(m.t, "all keys are new", func() error { return errors.Join(m.hasKeysAfter(before), old.hasKeysAfter(before)) })
	t.Logf("all keys are new after %v", time.Since(began).Round(time.Second))
	eventually.NoError(old.t, "gossip has lost the removed node", func() error { return lacksPeer(old, removed) })
	restore()
	eventually.NoError(away.t, "the node that was away is back", func() error { return errors.Join(away.hasKeysAfter(before), reaches(waiting, sealed)) })
	plain.expectNoFailure()
	sealed.expectNoFailure()
}

// TestKeysWithDocker replaces the swarm's keys under a Docker node's requests, and then removes that node.
func TestKeysWithDocker(t *testing.T) {
	tier.Soak(t)
	t.Parallel()
	m := newMixed(t)
	n := m.ovnd.up()
	m.docker.must("swarm", "join", "--advertise-addr", m.docker.addr, "--token", n.token("worker"), n.addr+":2377")
	n.host.Addr("ens3", "192.0.2.13/24")
	newNode(t, n.host, "spare", "192.0.2.13").up(n.joinArgs()...).down()
	n.must("network", "create", "--attachable", "net")
	n.serve("db", "--network", "net", "--constraint", "node.hostname=="+n.name, "ovnd/whoami")
	theirs := m.docker.container("theirs", "net")
	url := "http://" + theirs.waitNames("tasks.db", 1)[0] + "/"
	theirs.waitFetch(url, 1)

	before := n.status().Sealing.Epochs
	theirs.mustAsk(nil, "steady", url)
	n.must("node", "rm", "--force", "spare")
	eventually.NoError(n.t, "all keys are new", func() error { return n.hasKeysAfter(before) })
	ours := n.startAgent("--network", "net", "--name", "ours")
	theirs.waitNames("ours", 1)
	m.docker.container("later", "net")
	ours.waitNames("later", 1)
	theirs.expectNoFailure()

	withoutManagers(t, m.docker.host)
	n.must("node", "rm", "--force", m.docker.name)
	eventually.Within(removalLimit()).NoError(n.t, "Docker's node is no peer", func() error { return lacksPeer(n, m.docker.node) })
	if theirs.ask(nil, "canary", ours.addr(), canary) == nil {
		t.Error("the removed node reaches the network")
	}
}

// hasKeysAfter returns an error while the node has one of some epochs, or an earlier one.
func (n *node) hasKeysAfter(before []uint64) error {
	if now := n.status().Sealing.Epochs; slices.Min(now) <= slices.Max(before) {
		return fmt.Errorf("epochs %v, and %v before", now, before)
	}
	return nil
}

// expectNoFailure ends an agent's steady requests.
func (s *sandbox) expectNoFailure() {
	t := s.node.t
	t.Helper()
	var r steadyResult
	s.mustAsk(&r, "steadied")
	t.Logf("%d requests, %d failed", r.Sent, r.Failed)
	if r.Failed > 0 || r.Sent == 0 {
		t.Errorf("%+v", r)
	}
}

func lacksPeer(n, other *node) error {
	for _, p := range n.status().Peers {
		if p.IP.String() == other.addr {
			return fmt.Errorf("%+v", p)
		}
	}
	return nil
}

// TestRotateCA rotates the CA of a swarm with nodes behind NAT, a guest and an unused invitation.
func TestRotateCA(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	net := newInternet(t, "198.51.100", site{name: "server"}, site{name: "alice", lan: "192.168.1"}, site{name: "bob", lan: "192.168.1"}, site{name: "spare"})
	m := net.first(t, "server")
	oldToken, oldRoot := m.token("worker"), m.must("swarm", "ca")
	alice := net.join(t, m, "alice")[0]
	m.serve("web", "--network", "sealed", "--constraint", "node.hostname==alice", "ovnd/whoami")
	invitation := m.must("invite", "create", "-q", "--network", "sealed", "carol")
	laptops := net.machines["bob"].host
	guest := laptopOf(t, laptops, "laptop", invitation)
	guest.waitPage("web")
	exchange := echoFrom(guest, "web")

	out := m.must("swarm", "ca", "--rotate")
	if root := m.must("swarm", "ca"); !strings.HasSuffix(out, root) || root == oldRoot || m.token("worker") == oldToken {
		t.Fatalf("the rotation has kept the root or the join token, or prints %q", out)
	}
	exchange("an open connection goes on")
	laptopOf(t, laptops, "second", invitation).waitPage("web")

	// New sessions and relays need the new certificates. A worker may keep the old token in its command.
	alice.down()
	alice.start("up", "--foreground", "--hostname", "alice", "--join", oldToken, hostPort(m.addr, 2377))
	alice.waitReady()
	guest.waitPage("web")

	// A node that is down holds the next rotation up. Meanwhile certificates come with an intermediate.
	spare := net.join(t, m, "spare")[0]
	id := spare.status().NodeID
	spare.down()
	oldRoot = m.must("swarm", "ca")
	m.must("swarm", "ca", "--rotate", "--detach")
	bob := net.join(t, m, "bob")[0]
	bob.startAgent("--network", "sealed").waitFetch("http://web/", 1)
	m.must("node", "rm", "--force", id)
	began := time.Now()
	eventually.Within(removalLimit()).NoError(bob.t, "the removal is known", func() error { return closed(bob, spare, id) })
	t.Logf("the removal is known after %v", time.Since(began).Round(10*time.Millisecond))
	eventually.NoError(m.t, "the rotation ends", func() error {
		if m.must("swarm", "ca") == oldRoot {
			return errors.New("the root is the old one")
		}
		return nil
	})
}

// TestCaptureOfEncryption looks for a request in the captures of the underlay and of the wire.
func TestCaptureOfEncryption(t *testing.T) {
	t.Parallel()
	m, _ := managerAndWorker(t)
	m.must("network", "create", "--attachable", "plain")
	m.must("network", "create", "--attachable", "--opt", "encrypted", "sealed")
	clients := make(map[string]*sandbox)
	for _, network := range []string{"plain", "sealed"} {
		m.serve("web-"+network, "--network", network, "--constraint", "node.hostname==n2", "ovnd/whoami")
		clients[network] = m.startAgent("--network", network, "--name", "at-"+network)
	}
	for i, c := range []struct {
		args             []string
		shows, hasNotice bool // of the encrypted network
	}{
		{[]string{"--underlay"}, true, true},
		{[]string{"--wire"}, false, false},
		{[]string{"--underlay", "at-plain"}, false, false},
	} {
		file := filepath.Join(m.stateDir, fmt.Sprint(i, ".pcapng"))
		capture := m.attend(m.command(t.Context(), append([]string{"capture", "--write", file}, c.args...)...))
		eventually.NoError(m.t, "the capture has begun", func() error { _, err := os.Stat(file); return err })
		clients["sealed"].waitFetch("http://web-sealed/", 1)
		clients["plain"].waitFetch("http://web-plain/", 1)
		var data []byte
		eventually.NoError(m.t, "the capture has the later request and its answer", func() error {
			data, _ = os.ReadFile(file)
			if _, rest, _ := strings.Cut(string(data), "Host: web-plain"); !strings.Contains(rest, "200 OK") {
				return errors.New("it has not")
			}
			return nil
		})
		shows, hasNotice := strings.Contains(string(data), "Host: web-sealed"), strings.Contains(capture.out.String(), "shown decrypted")
		if shows != c.shows || hasNotice != c.hasNotice {
			t.Errorf("capture %v: shows the encrypted request: %v; says %q", c.args, shows, capture.out.String())
		}
		capture.process.Kill()
	}
	m.refuses("use --underlay", "capture", "--wire", "--write", os.DevNull, "sealed")
}
