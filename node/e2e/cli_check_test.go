package e2e

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestCheck makes each step of "ovnd check" fail, on a manager, a worker and guests. The source is on n2, n3 has
// no TUN devices, and n4 refuses remote access.
func TestCheck(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	lab.Program(t, "python3")
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	hosts[2].Addr("ens3", "192.0.2.14/24")
	m := newNode(t, hosts[0], "n1", addrs[0]).up().tolerateAbsence()
	joinArgs := m.joinArgs()
	join := func(host *lab.Host, name, addr string, args ...string) *node {
		n := newNode(t, host, name, addr)
		n.start(slices.Concat([]string{"up", "--foreground", "--hostname", name, "--advertise-addr", addr}, args, joinArgs)...)
		return n
	}
	w := join(hosts[1], "n2", addrs[1])
	join(hosts[2], "n3", addrs[2], "--tun", "never")
	closed := join(hosts[2], "n4", "192.0.2.14", "--no-remote-access")
	createCheckedServices(m)

	m.waitChecks("web api:80", `ok +source +web.1 on node n2`, `ok +path +to node n1: `, `ok +port +api.1 answers`)
	m.waitChecks("web.1 api.1:7/udp", `ok +port +api.1 answers on port 7/udp`)
	m.waitChecks("web far:80", `fail +network .*web is on network front, and far is on network back`, `--network-add back web`)
	m.waitChecks("web apj:80", `fail +name `, `Did you mean api\?`)
	m.waitChecks("web empty:80", `fail +tasks .*0 replicas`)
	m.waitChecks("empty api:80", `fail +source .*0 replicas`)
	m.waitChecks("web sick:80", `fail +tasks .*health check`)
	m.waitChecks("sick api:80", `ok +port`)
	m.waitChecks("api db:80", `ok +port`) // only with the task's own address
	m.waitChecks("web db:80", `fail +rules `, `ovnd service update --label-add 'ovnd.allow.80=api,web' db`)
	m.waitChecks("api web:81", `fail +port .*web.1 on node n2 is closed; open: 7, 80, 7/udp`)
	m.waitChecks("api web:9/udp", `fail +port +port 9/udp .* is closed`)
	m.waitChecks("web mixed:80", `fail +port +mixed.2 .*loopback address, 127.0.0.1:80; it works with 1 of 2 tasks`)
	m.waitChecks("web 192.0.2.11:2377", `ok +port .*outside`)
	m.waitChecks("bare db:80", `fail +rules `, `ovnd.allow.80=api,bare`)
	m.waitChecks("web bare:81", `fail +port .*open: 7, 80, 7/udp`, `PORT=81`)
	m.waitChecks("private api:80", `fail +source .*--no-remote-access`)
	m.waitChecks("web private:81", `fail +port .*open ports are unknown.*--no-remote-access`)

	closed.suspend()
	defer closed.process.Signal(syscall.SIGCONT)
	var waiting sync.WaitGroup
	defer waiting.Wait()
	waiting.Go(func() { // it takes the whole timeout
		if err := m.checks("web private:80", `fail +path +private.1 on node n4`); err != nil {
			t.Error(err)
		}
	})
	w.waitLog("action=check task=web.1.")
	w.waitChecks("web api:81", `fail +port .*only a manager`)
	w.refuses("only a manager can check from other nodes", "check", "api", "web:80")
	m.refuses("Did you mean web?", "check", "wep", "api:80")
	checkAsGuests(m, w)
}

func createCheckedServices(m *node) {
	m.must("network", "create", "front")
	m.must("network", "create", "back")
	create := func(name, on, network string, args ...string) {
		m.must(append([]string{"service", "create", "--detach", "--name", name, "--network", network, "--constraint", "node.hostname==" + on}, args...)...)
	}
	create("web", "n2", "front", "ovnd/whoami")
	create("api", "n1", "front", "ovnd/whoami")
	create("db", "n2", "front", "--label", "ovnd.allow.80=api", "ovnd/whoami")
	create("far", "n1", "back", "--replicas", "0", "ovnd/whoami")
	create("empty", "n1", "front", "--replicas", "0", "ovnd/whoami")
	create("sick", "n2", "front", "--health-cmd", "false", "--health-start-period", "10m", "ovnd/whoami")
	create("bare", "n3", "front", "ovnd/whoami")
	create("private", "n4", "front", "ovnd/whoami")
	create("mixed", "n1", "front", "--replicas", "2", "--env", "SLOT={{.Task.Slot}}", "host", "sh", "-c",
		`[ "$SLOT" = 1 ] && at=0.0.0.0 || at=127.0.0.1; exec python3 -c "import signal, socket; s = socket.create_server(('$at', 80)); signal.pause()"`)
}

// checkAsGuests checks from a guest on Linux, and from one as on macOS and Windows. They run on w's machine.
func checkAsGuests(m, w *node) {
	invitation := m.must("invite", "create", "-q", "--network", "front", "carol")
	for name, only := range map[string]string{"linux": "", "portable": "1"} {
		g := newNode(m.t, w.host, name, "127.0.0.1")
		g.env = []string{"OVND_GUEST_ONLY=" + only}
		g.start("up", "--foreground", "--hostname", name, "--join", invitation)
		g.waitReady()
		g.waitChecks("api:80", `ok +source +guest:`+name, `ok +port`)
		g.waitChecks(name+" db:80", `fail +rules `, `Add invite:carol to its label`)
		if name == "linux" {
			g.sandbox([]string{"--name", "box", "--network", "front"}, "sh", "-c", "read line")
			g.waitChecks("box db:80", `fail +rules `, `ok +source +box`)
			g.refuses("web is not this guest", "check", "web", "api:80")
		} else {
			g.waitChecks("api:9/udp", `fail +port +api.1 refuses`)
		}
	}
}

// waitChecks waits until [node.checks] succeeds.
func (n *node) waitChecks(args string, patterns ...string) {
	n.t.Helper()
	eventually.NoError(n.t, "check "+args, func() error { return n.checks(args, patterns...) })
}

// checks runs "ovnd check", whose output must match all patterns. The exit code must be 1 if they expect a failure.
func (n *node) checks(args string, patterns ...string) error {
	r, want := n.run(append([]string{"check"}, strings.Fields(args)...)...), 0
	if strings.HasPrefix(patterns[0], "fail") {
		want = 1
	}
	for _, pattern := range patterns {
		if !regexp.MustCompile(pattern).MatchString(r.stdout) || r.code != want {
			return fmt.Errorf("want %q and exit code %d, got %d:\n%s%s", pattern, want, r.code, r.stdout, r.stderr)
		}
	}
	return nil
}
