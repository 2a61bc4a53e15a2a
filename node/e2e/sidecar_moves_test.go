package e2e

import (
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

func TestSidecarsKeepTheirConnections(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	d := newDeployment(t, ovndPath, 3, "--subnet=10.50.0.0/27", "--opt=encrypted") // for seven pods
	d.startPods(2)
	d.program = smallProgram(t)
	d.startPods(5)
	d.waitServing()
	cut, stop := d.pool(), d.keepAsking()
	d.rotate("first", "second")
	d.restartManagers()
	stop()
	d.wantNoneCut(cut)

	d.host.Down("ens3")
	time.Sleep(15 * time.Second) // managers and load balancers have both noticed by then
	d.host.Up("ens3")
	d.waitServing()
	d.wantNoneCut(cut)
}

// A full ingress network is named, the remedy's addresses are used, and so are those of a killed pod.
func TestSidecarInFullIngress(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	d := newDeployment(t, ovndPath, 1)
	m := d.managers[0]
	replaceIngress := func(subnet string) {
		m.must("service", "update", "-d", "--publish-rm", "80", "web")
		eventually.NoError(t, "ingress is removed", func() error { return succeeded(m.runWith(strings.NewReader("y\n"), "network", "rm", "ingress")) })
		m.waitSucceeds("network", "create", "--ingress", "--subnet", subnet, "ingress")
		m.must("service", "update", "-d", "--publish-add", "8080:80", "web")
	}
	addTooMany := func() {
		d.startPods(1)
		for _, n := range []*node{d.pods[d.started-1], m} {
			n.waitMentions("subnet 10.60.0.0/29 of network ingress has no free address", "status", "--format", "{{json .Warnings}}")
		}
	}
	replaceIngress("10.60.0.0/29") // two nodes, the VIP and two pods
	d.startPods(2)
	d.waitServing()
	addTooMany()
	d.pods[0].kill()
	delete(d.pods, 0)
	d.waitServing()
	addTooMany()
	replaceIngress("10.61.0.0/24")
	d.waitServing()
}

// TestSidecarsAcrossReleases runs sidecars of both versions while the swarm is upgraded node by node, and goes back.
func TestSidecarsAcrossReleases(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	earlier := newestRelease(t)
	d := newDeployment(t, earlier, 3)
	d.program = ovndPath
	d.startPods(3)
	d.waitServing()
	d.rotate("first", "second")
	d.program = earlier
	d.startPods(1)
	restart := func(n *node, program string) {
		n.down()
		n.exe = program
		n.up()
		d.managers[0].waitPrints("Ready\nReady\nReady\nReady", "node", "ls", "--format", "{{.Status}}")
		d.waitServing()
	}
	for _, n := range append(d.managers, d.worker) {
		restart(n, ovndPath)
	}
	d.restartManagers()
	d.waitServing()

	cut := d.pool()
	d.rotate("second", "third")
	d.wantNoneCut(cut)
	for _, m := range d.managers {
		restart(m, earlier)
	}
}

// A load balancer that tried one sidecar after another would queue a SYN for each at the paused manager.
func TestPausedManagerMultipliesNoClient(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	d := newDeployment(t, ovndPath, 1, "--attachable")
	d.program = smallProgram(t)
	d.startPods(8)
	d.waitServing()
	m, pod := d.managers[0], d.pods[0]
	for _, n := range []*node{d.worker, pod} {
		n.attend(n.command(t.Context(), "forward", "--all-users", "--network", "net", "7100", "web:80")).waitOutput("leads to")
	}
	for way, client := range map[string]struct {
		host *lab.Host
		port int
	}{"a published port": {d.worker.host, 8080}, "a node's VIP": {d.worker.host, 7100}, "a guest's VIP": {d.host, 7100}} {
		before, began := d.accepted.Load(), time.Now()
		m.suspend()
		time.AfterFunc(2*time.Second, m.resume)
		if _, err := requestAt(client.host, client.port); err != nil {
			t.Fatalf("%s: %v", way, err)
		}
		most := 1 + int64(time.Since(began)/time.Second)
		if eventually.Within(2 * time.Second).Holds(func() bool { return d.accepted.Load()-before > most }) {
			t.Errorf("one client of %s makes %d connections, want at most %d", way, d.accepted.Load()-before, most)
		}
	}
}
