package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// guestDNS is the address of a guest's --dns.
const guestDNS = "127.0.0.1:5353"

// laptopOf starts a guest of a manager on a host.
func laptopOf(t *testing.T, host *lab.Host, name, invitation string, args ...string) *node {
	t.Helper()
	n := newNode(t, host, name, "127.0.0.1")
	n.start(append([]string{"up", "--foreground", "--hostname", name, "--join", invitation}, args...)...)
	n.waitReady()
	return n
}

// TestGuestNode runs the sandboxes and containers of guests on Linux, against a manager and a worker. The
// service's tasks are on the worker, and its network is encrypted and not attachable.
func TestGuestNode(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	lab.Program(t, "curl")
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	m := newNode(t, hosts[0], "n1", addrs[0]).up().tolerateAbsence()
	w := newNode(t, hosts[1], "n2", addrs[1]).up(m.joinArgs()...)
	m.must("network", "create", "--opt", "encrypted", "staging")
	m.must("network", "create", "--attachable", "open")
	m.serve("web", "--network", "staging", "--network", "open", "--replicas", "2", "-p", "8080:80", "--constraint", "node.hostname==n2", "ovnd/whoami")
	invitation := m.must("invite", "create", "-q", "--network", "staging", "--replace", "web", "carol")
	g := laptopOf(t, hosts[2], "laptop", invitation, "--dns", guestDNS)
	other := laptopOf(t, hosts[2], "tunless", invitation, "--tun", "never", "--ephemeral")
	run := subtests(t, m, w, g, other)
	run("sandboxes", func(t *testing.T) { testGuestSandboxes(t, g, other) })
	run("names", func(t *testing.T) { testGuestNames(t, m, g) })
	run("no server", func(t *testing.T) { testGuestIsNoServer(t, g) })
	run("containers", func(t *testing.T) { testGuestContainers(t, g) })
	run("restart of the guest", func(t *testing.T) { testGuestRestarts(t, g) })
	run("replace on a guest", func(t *testing.T) { testRunReplace(t, g, w) })
	run("replace on a manager", func(t *testing.T) { testRunReplace(t, m, w) })
	run("restart of the manager", func(t *testing.T) { testGuestOutlivesManager(t, m, g) })
	run("end of access", func(t *testing.T) { testGuestAccessEnds(t, m, g) })
}

func testGuestSandboxes(t *testing.T, g, other *node) {
	a := g.startAgent("--network", "staging", "--name", "alpha")
	b := other.startAgent("--network", "staging", "--name", "beta")
	attached := g.startContainer(byCommand, "--network", "staging")
	for _, s := range []*sandbox{a, b, attached} {
		s.waitFetch("http://web/", 2)
	}
	for name, from := range map[string]*sandbox{"beta": a, "alpha": b} {
		to := from.waitNames(name, 1)[0]
		from.mustAsk(nil, "send", to, "4000000")
		from.background("udp", to, "5", "3000")(t, 5)
	}
	attached.mustAsk(nil, "send", a.addr(), "100000")
	var answer *dns.Msg
	err := g.host.Do(func() (err error) {
		answer, err = dns.Exchange(new(dns.Msg).SetQuestion("alpha.", dns.TypeA), guestDNS)
		return err
	})
	if err != nil || !strings.Contains(answer.String(), a.addr()) {
		t.Errorf("--dns answers %v, %v; want %s", answer, err, a.addr())
	}
	checkStatus(t, g)
}

// refuses fails the test unless a command fails with a message that contains text.
func (n *node) refuses(text string, args ...string) {
	n.t.Helper()
	if r := n.run(args...); r.code == 0 || !strings.Contains(r.stderr, text) {
		n.t.Errorf("ovnd %s: %+v; want an error with %q", strings.Join(args, " "), r, text)
	}
}

func testGuestNames(t *testing.T, m, g *node) {
	g.refuses("service", "run", "--network", "staging", "--name", "web", "--", "true")
	g.refuses("guest", "fault", "web", "web", "--cut")
	g.refuses("--ip", "run", "--network", "staging", "--ip", "10.0.1.200", "--", "true")
	g.refuses("is for staging", "run", "--network", "open", "--", "true")
	for _, hostname := range []string{"my.laptop.example", "web"} {
		page := g.must(curlAfter("http://tasks.web/", "run", "--network", "staging", "--hostname", hostname, "--")...)
		if line(page, "service") != "web" {
			t.Errorf("with the host name %s: %s", hostname, page)
		}
	}
	if r := m.run("run", "--network", "open", "--name", "web", "--", "true"); r.code != 0 || !strings.Contains(r.stderr, `has the name "web" too`) {
		t.Errorf("a member's command with a service's name: %+v", r)
	}
}

func testGuestIsNoServer(t *testing.T, g *node) {
	for _, s := range listening(t, g.host) {
		if strings.HasPrefix(s, "tcp") && s != "tcp "+guestDNS || strings.HasSuffix(s, ":4789") {
			t.Errorf("the guests listen on %s", s)
		}
	}
	g.refuses("guest", "service", "ls")
	g.refuses("guest", "network", "create", "-d", "overlay", "mine")
	g.refuses("guest", "invite", "ls")
}

const guestProject = `version: "3"
services:
  app:
    image: team/app:1
    container_name: dev-app # the default differs between versions
    networks: [default, staging]
networks:
  staging: {external: true}
`

func testGuestContainers(t *testing.T, g *node) {
	lab.Program(t, "docker")
	g.must("image", "load", "-i", saveImage(t, "team/app:1", runtime.GOARCH))
	g.mustDocker("run", "-d", "--restart", "always", "--network", "staging", "--network-alias", "box", "-p", "8081:80", "team/app:1")
	g.waitAnswer("http://127.0.0.1:8081/")
	g.waitMentions("header Host", curlAfter("http://box/", "run", "--network", "staging", "--")...)
	if r := dockerCLI(g, "run", "--rm", "--network", "staging", "--network-alias", "web", "team/app:1"); r.code == 0 || !strings.Contains(r.stderr, "service") {
		t.Errorf("a container with a service's name: %+v", r)
	}
	lab.Program(t, "docker-compose")
	file := filepath.Join(filepath.Dir(g.stateDir), "dev.yaml")
	if err := os.WriteFile(file, []byte(guestProject), 0o644); err != nil { //nolint:gosec // the node's user must be able to read it
		t.Fatal(err)
	}
	if r := g.program(nil, "docker-compose", "-H", "unix://"+g.status().Addresses.API, "-p", "dev", "-f", file, "up", "-d"); r.code != 0 {
		t.Fatalf("docker-compose up: %+v", r)
	}
	g.waitMentions("service: web\n", curlAfter("http://web/", "exec", "dev-app")...)
}

// testGuestRestarts kills the guest. It returns without a token, and starts the container of
// testGuestContainers again.
func testGuestRestarts(t *testing.T, g *node) {
	lab.Program(t, "docker")
	id := g.status().NodeID
	g.kill()
	g.start("up", "--foreground")
	g.waitReady()
	if st := g.status(); st.NodeID != id || st.Role != "guest" {
		t.Errorf("guest %s has returned as %s %s", id, st.Role, st.NodeID)
	}
	g.waitMentions("header Host", curlAfter("http://box/", "run", "--network", "staging", "--")...)
}

// testRunReplace lets a command of n take the place of web, and asks the port that w publishes.
func testRunReplace(t *testing.T, n, w *node) {
	answers := func(want string) {
		t.Helper()
		eventually.NoError(w.t, "the published port answers "+want, func() error {
			if r := w.fetchAtPort(); !strings.Contains(r.stdout, want) {
				return fmt.Errorf("%+v", r)
			}
			return nil
		})
	}
	lab.Program(t, "python3")
	dir := filepath.Dir(readableFile(t, "index.html", "my version"))
	s := n.sandbox([]string{"--replace", "web", "--network", "staging"}, "sh", "-c",
		`python3 -m http.server 80 -b 127.0.0.1 -d "$0" & read line; curl -sS http://web/; echo " at the VIP"; read line; kill $!`, dir)
	answers("my version")
	s.waitOutput("leads to the command's port 80")
	fmt.Fprintln(s.stdin)
	s.waitOutput("my version at the VIP")
	fmt.Fprintln(s.stdin)
	answers("service: web\n")
}

func testGuestOutlivesManager(t *testing.T, m, g *node) {
	s := g.sandbox([]string{"--network", "staging"}, "bash", "-c",
		`exec 3<>/dev/tcp/web/7; read -r greeting <&3; while read -r word; do echo "$word" >&3; read -r back <&3 && echo "heard $back"; done`)
	fmt.Fprintln(s.stdin, "before")
	s.waitOutput("heard before")
	if flows := g.status().Flows; flows.Direct == 0 {
		t.Errorf("the guest's switch does not balance the connection: %+v", flows)
	}
	m.kill()
	m.up()
	fmt.Fprintln(s.stdin, "after")
	s.waitOutput("heard after")
}

func testGuestAccessEnds(t *testing.T, m, g *node) {
	s := g.startAgent("--network", "staging")
	m.must("invite", "rm", "carol")
	eventually.NoError(g.t, "the sandbox ends", func() error {
		if !s.ended() {
			return fmt.Errorf("it has printed %q", s.out.String())
		}
		return nil
	})
	if !strings.Contains(s.out.String(), "removed") {
		t.Errorf("the sandbox's user is told %q", s.out.String())
	}
	if st := g.status(); len(st.Warnings) == 0 || st.Warnings[0].Code != types.WarnAccessEnded {
		t.Errorf("the guest's warnings are %+v", st.Warnings)
	}
	g.refuses("removed", "run", "--network", "staging", "--", "true")
	g.must("swarm", "leave")
	if err := g.process.Wait(); err != nil {
		t.Errorf("the guest that has left ended with %v", err)
	}
	if guest.HasState(filepath.Join(g.stateDir, "guest")) {
		t.Error("the guest has kept its identity")
	}
	g.start("up", "--foreground") // as systemd does
	g.waitPrints("inactive", "info", "--format", "{{.Swarm.LocalNodeState}}")
}
