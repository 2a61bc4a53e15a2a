package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/moby/moby/client"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestWorkerAfterRest follows a worker with a pinned volume through the end of its certificate: first while
// all nodes are down, then while they run, then with slow clocks.
func TestWorkerAfterRest(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	needsClock(t)
	m, w := managerAndWorker(t)
	id, token := w.status().NodeID, m.token("worker")
	m.must("image", "load", "-i", saveImage(t, "team/app:1", runtime.GOARCH))
	m.must("node", "update", "--label-add", "disk=ssd", id)
	m.serve("db", "--constraint", "node.labels.disk==ssd", "--label", "ovnd.volumes=pin", "--mount", "src=data,dst=/data", "--stop-grace-period", brief, "team/app:1")
	m.serve("web", "--constraint", "node.role==manager", "ovnd/whoami")
	w.waitSucceeds("exec", "db.1", "sh", "-c", "echo rows >/data/file")
	isBack := func() {
		t.Helper()
		m.waitPrints("ready ssd", "node", "inspect", "-f", "{{.Status.State}} {{.Spec.Labels.disk}}", id)
		m.waitPrints("rows", "exec", "db.1", "cat", "/data/file") // by the channel, which needs both certificates
	}

	w.down()
	m.down()
	setClock(100, m, w)
	m.up()
	wrong := token[:len(token)-4] + "0000"
	if r := w.run("up", "--join", wrong, m.addr); r.code == 0 || !strings.Contains(r.stderr, "does not accept this join token") {
		t.Fatalf("with a wrong token: %+v", r)
	}
	refused := w.run("up")
	w.up(commandIn(t, refused.stderr, "up --join", token)[1:]...)
	isBack()

	web := m.must("ps", "-q", "--filter", "name=web")
	file := filepath.Join(w.stateDir, "swarm/certificates/swarm-node.crt")
	before := w.program(nil, "cat", file).stdout
	jumpClock(180, m, w) // as after a sleep, in which SwarmKit's timer stands still
	eventually.NoError(w.t, "the leader demands the overdue renewal", func() error {
		if now, err := os.ReadFile(file); err != nil || string(now) == before {
			return errors.Join(err, errors.New("the certificate is the same"))
		}
		return nil
	})
	jumpClock(300, m, w)
	w.waitSucceeds(commandIn(t, w.waitWarning(types.WarnCertificate).Remedy, "up --join", token)...) // once the manager has renewed its own
	w.waitHealthy()
	isBack()
	if now := m.must("ps", "-q", "--filter", "name=web"); now != web {
		t.Errorf("the manager's task is %s after the renewal, and was %s", now, web)
	}

	for _, days := range []int{0, 300} { // the clocks are slow for a while: no token is needed, then or afterwards
		w.down()
		m.down()
		setClock(days, m, w)
		m.up()
		w.up()
		isBack()
	}
}

// TestWrongClock starts a locked manager with wrong clocks. Its swarm began with one too.
func TestWrongClock(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	needsClock(t)
	hosts, addrs := oneMachine(t)
	m := newNode(t, hosts[0], "n1", addrs[0])
	setClock(daysTo1970(), m)
	m.up()
	if _, err := os.Stat(filepath.Join(m.stateDir, "swarm/certificates/swarm-root-ca.key")); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the key of the CA is outside of the raft log: %v", err)
	}
	m.runWith(strings.NewReader("secret"), "secret", "create", "pw", "-")
	m.must("network", "create", "-d", "overlay", "--attachable", "net")
	m.must("swarm", "update", "--autolock")
	key := m.must("swarm", "unlock-key", "-q")
	restart := func(days int) {
		t.Helper()
		m.down()
		setClock(days, m)
		m.up()
		if r := m.runWith(strings.NewReader(key), "swarm", "unlock"); r.code != 0 {
			t.Fatalf("unlock with a clock %d days ahead: %+v", days, r)
		}
		m.waitSucceeds("secret", "inspect", "pw")
	}

	restart(0)
	guest := newNode(t, hosts[1], "guest", "")
	guest.start("up", "--foreground", "--join", m.must("invite", "create", "-q", "--network", "net", "--uses", "1", "team"))
	guest.waitReady()
	m.run("run", "--network", "net", "--name", "job", "--", "getent", "hosts", "nosuch.invalid.")
	m.waitMentions("nosuch.invalid", "flows")
	restart(300)
	guest.waitWarning(types.WarnAccessEnded)
	m.waitMentions("expired", "guest", "ls", "--all")
	guest.down()
	restart(0)
	m.waitMentions("nosuch.invalid", "flows")
	guest.start("up", "--foreground")
	guest.waitReady()
	m.waitMentions("onnected", "guest", "ls")
	guest.waitHealthy()
	newNode(t, hosts[2], "n3", addrs[2]).up(m.joinArgs()...)
}

// TestManagersAfterRest rests three managers: the first, one that has joined and one that was promoted. The long
// form adds a rotation of the root that a resting node holds up, and nodes that were demoted or removed meanwhile.
func TestManagersAfterRest(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	needsClock(t)
	hosts, addrs := oneMachine(t)
	a := newNode(t, hosts[0], "n1", addrs[0]).up()
	b := newNode(t, hosts[1], "n2", addrs[1]).up("--join", a.token("manager"), a.addr)
	c := newNode(t, hosts[2], "n3", addrs[2]).up(a.joinArgs()...)
	a.promote(c)
	all, after := []*node{a, b, c}, func() {}
	if tier.Soaking() {
		all = append(all, newNode(t, hosts[0], "n4", "127.0.0.5"), newNode(t, hosts[0], "n5", "127.0.0.6"))
		after = loseNodes(a, all[3], all[4])
	}
	a.runWith(strings.NewReader("secret"), "secret", "create", "pw", "-")
	for _, n := range all[:3] {
		n.kill()
	}
	setClock(100, all...)
	a.up().must("status") // without a quorum
	b.start("up", "--foreground")
	c.start("up", "--foreground")
	for _, n := range all[:3] {
		n.waitSucceeds("secret", "inspect", "pw")
	}
	after()
}

// promote makes a worker a manager, and waits until it has the swarm's state.
func (n *node) promote(worker *node) {
	n.t.Helper()
	n.must("node", "promote", worker.name)
	worker.waitPrints("reachable", "node", "inspect", "-f", "{{.ManagerStatus.Reachability}}", "self")
	worker.waitSucceeds("swarm", "backup", filepath.Join(filepath.Dir(worker.stateDir), "backup"))
}

// loseNodes demotes a manager and removes a worker while both are down, and begins a rotation of the root. It
// returns the function that brings them back.
func loseNodes(m, demoted, removed *node) func() {
	t, ctx := m.t, context.Background()
	m.promote(demoted.up(m.joinArgs()...))
	id := removed.up(m.joinArgs()...).status().NodeID
	demoted.down()
	removed.down()
	m.must("node", "demote", demoted.name)
	m.must("node", "rm", "--force", id)
	api, err := client.New(client.WithHost("unix://" + filepath.Join(m.stateDir, "run", "ovnd.sock")))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { api.Close() })
	eventually.NoError(m.t, "the rotation begins", func() error {
		found, err := api.SwarmInspect(ctx, client.SwarmInspectOptions{})
		if err == nil {
			found.Swarm.Spec.CAConfig.ForceRotate++
			_, err = api.SwarmUpdate(ctx, client.SwarmUpdateOptions{Version: found.Swarm.Version, Spec: found.Swarm.Spec})
		}
		return err
	})
	return func() {
		if now := removed.up(m.joinArgs()...).status().NodeID; now == id {
			t.Error("a removed node is back under its ID")
		}
		demoted.up()
		eventually.NoError(m.t, "the rotation ends, with the demoted node as a worker", func() error {
			found, err := api.SwarmInspect(ctx, client.SwarmInspectOptions{})
			s, statusErr := askNode(demoted, (*ovnd.Client).Status)
			if err := errors.Join(err, statusErr); err != nil || found.Swarm.RootRotationInProgress || s.Role != "worker" {
				return fmt.Errorf("rotation: %v, role: %s, error: %w", found.Swarm.RootRotationInProgress, s.Role, err)
			}
			return nil
		})
	}
}
