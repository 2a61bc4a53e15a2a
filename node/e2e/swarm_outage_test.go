package e2e

import (
	"errors"
	"net"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// subscribers are idle connections to bulk servers, by the name of their way.
type subscribers map[string]net.Conn

// open connects from the network namespace that inside enters.
func (s subscribers) open(t *testing.T, way, addr string, inside func(func() error) error) {
	t.Helper()
	eventually.NoError(t, way+" leads to a server", func() error {
		return inside(func() error {
			c, err := (&net.Dialer{Timeout: dialPatience, KeepAlive: -1}).Dial("tcp", addr)
			if err != nil {
				return err
			}
			t.Cleanup(func() { c.Close() })
			s[way] = c
			return transferBulk(c, bulkDown, 1)
		})
	})
}

// expect reads from each connection until it fails, or the time has passed.
func (s subscribers) expect(t *testing.T, want error, patience time.Duration) {
	t.Helper()
	deadline := time.Now().Add(patience)
	for way, c := range s {
		_ = c.SetReadDeadline(time.Now().Add(max(time.Until(deadline), 100*time.Millisecond)))
		if _, err := c.Read(make([]byte, 1)); !errors.Is(err, want) {
			t.Errorf("%s: the client reads %v, want %v", way, err, want)
		}
	}
}

// subscriberOn starts a container, and returns a function that connects from there to a service.
func subscriberOn(n *node) func(to subscribers, service string) {
	name := "client-" + n.name
	client := n.startAgent("--name", name, "--network", "plain", "--network", "sealed")
	netns, err := os.Open("/proc/" + n.must("container", "inspect", "--format", "{{.State.Pid}}", name) + "/ns/net")
	if err != nil {
		n.t.Fatal(err)
	}
	n.t.Cleanup(func() { netns.Close() })
	return func(to subscribers, service string) {
		to.open(n.t, service+" from "+n.name, hostPort(client.waitNames(service, 1)[0], 7000), func(fn func() error) error { return inNetns(n.host, netns, fn) })
	}
}

// TestReplacedTasksEnd cuts a worker off for good. Clients that only read learn of each task that the managers end.
func TestReplacedTasksEnd(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	i := newInternet(t, "198.51.100", site{name: "manager"}, site{name: "worker"}, site{name: "dead"}, site{name: "laptop"})
	m := i.first(t, "manager")
	w := i.join(t, m, "worker", "dead")[0]
	m.waitSucceeds("node", "update", "--label-add", "servers=true", "dead")
	const movable, fixed = "--constraint=node.labels.servers==true", "--constraint=node.hostname==dead"
	for name, args := range map[string][]string{
		"direct": {movable, "--network=sealed", "--publish=6000:7000"}, "proxied": {movable, "--label=ovnd.vip=proxy"},
		"global": {fixed, "--mode=global"}, "pinned": {fixed}, "removed": {fixed}, "scaled": {fixed},
	} {
		m.serve(name, append(args, "-d", "--network=plain", "--env", agentEnv+"=1", "host", testProgram(t), "bulk")...)
	}
	laptop := newNode(t, i.machines["laptop"].host, "laptop", i.machines["laptop"].public)
	laptop.start("up", "--foreground", "--join", m.must("invite", "create", "-q", "team", "--network", "plain"))
	laptop.waitReady()

	replaced, removed, kept := subscribers{}, subscribers{}, subscribers{}
	for _, n := range []*node{m, w} {
		subscribe := subscriberOn(n)
		for service, to := range map[string]subscribers{
			"direct.plain": replaced, "direct.sealed": replaced, "proxied": replaced, "global": replaced,
			"removed": removed, "scaled": removed, "pinned": kept,
		} {
			subscribe(to, service)
		}
		replaced.open(t, "the mesh of "+n.name, hostPort(i.machines[n.name].public, 6000), laptop.host.Do)
	}
	for _, n := range []*node{w, laptop} {
		n.attend(n.command(t.Context(), "forward", "--network", "plain", "9000", "direct:7000", "9001", "pinned:7000")).waitOutput("Ctrl-C")
		replaced.open(t, "the forward of "+n.name, "127.0.0.1:9000", n.host.Do)
		kept.open(t, "the forward of "+n.name, "127.0.0.1:9001", n.host.Do)
	}

	m.waitSucceeds("node", "update", "--label-add", "servers=true", "manager")
	i.unplug(t, "dead")
	m.waitMentions("dead Down", "node", "ls", "--format", "{{.Hostname}} {{.Status}}")
	const patience = 40 * time.Second // keepalives would take two minutes
	replaced.expect(t, syscall.ECONNRESET, patience)
	m.must("service", "rm", "removed")
	m.must("service", "scale", "-d", "scaled=0")
	removed.expect(t, syscall.ECONNRESET, patience)
	kept.expect(t, os.ErrDeadlineExceeded, 0)
}
