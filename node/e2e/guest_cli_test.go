package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// The commands of a guest work with a Linux node and with the small daemon of macOS and Windows.
func TestGuestCommands(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	lab.Program(t, "curl")
	m := newNode(t, hosts[0], "server", addrs[0]).up()
	m.must("network", "create", "staging")
	m.must("network", "create", "other")
	for i, kind := range []struct{ name, env, port string }{{"linux", "OVND_GUEST_ONLY=", "8081"}, {"portable", "OVND_GUEST_ONLY=1", "8082"}} {
		t.Run(kind.name, func(t *testing.T) {
			t.Parallel()
			m, service := m.of(t), "web-"+kind.name
			m.serve(service, "--network", "staging", "-p", kind.port+":80", "-e", "COLOR=green", "-e", "HOME=/nowhere", "ovnd/whoami")
			g := newNode(t, hosts[1+i], kind.name, "")
			g.env, g.log = []string{kind.env}, filepath.Join(g.stateDir, "ovnd.log")
			t.Cleanup(func() { g.run("down") })
			token := m.must("invite", "create", "-q", kind.name, "--network", "staging", "--replace", service, "--uses", "2")
			g.mustPrint("Networks: staging. No tasks run on this machine.", "up", "--hostname", g.name, "--join", token)
			g.mustPrint("already up, as a guest until", "up", "--join", token)
			useAsGuest(g, service)
			replaceAsGuest(m, g, service)
			g.mustPrint("Joined as a guest", "up", "--join", token) // the second use
			changeInvitation(m, g)
		})
	}
	t.Run("upgrade", func(t *testing.T) {
		t.Parallel()
		upgradeGuests(m.of(t), hosts[1])
	})
	t.Run("member", func(t *testing.T) {
		t.Parallel()
		m := m.of(t)
		m.mustRefuse("--state-dir", "up", "--join", m.must("invite", "create", "-q", "member", "--network", "staging"))
	})
}

// upgradeGuests checks that a guest returns as itself, without a use of its invitation. An ephemeral one
// cannot, and has to keep running.
func upgradeGuests(m *node, host *lab.Host) {
	m.t.Helper()
	m.serve("kept", "--network", "staging", "ovnd/whoami")
	token := m.must("invite", "create", "-q", "upgraded", "--network", "staging", "--uses", "2")
	g, job := newNode(m.t, host, "upgraded", ""), newNode(m.t, host, "job", "")
	g.byOwner(ovndPath, "up", "--join", token)
	m.t.Cleanup(g.killByPID)
	job.byOwner(ovndPath, "up", "--join", token, "--ephemeral")
	m.t.Cleanup(job.killByPID)

	before := g.status()
	g.upgrade()
	if after := g.status(); after.NodeID != before.NodeID || after.PID == before.PID {
		m.t.Errorf("guest %s in process %d is now %s in %d", before.NodeID, before.PID, after.NodeID, after.PID)
	}
	g.mustPrint("service: kept", "run", "--", "curl", "-fsS", "http://kept/")
	job.mustRefuse("an ephemeral guest cannot be upgraded", "upgrade")
	job.mustPrint("service: kept", "run", "--", "curl", "-fsS", "http://kept/")
}

func useAsGuest(g *node, service string) {
	g.t.Helper()
	eventually.NoError(g.t, "status lists the service", func() error { return g.printsMatch(service+` .* staging .* 80/tcp +1\n`, "status") })
	g.mustPrint(service, "run", "--", "curl", "-fsS", "http://"+service+"/")
	if r := g.run("run", "--", "sh", "-c", "exit 7"); r.code != 7 {
		g.t.Errorf("exit status: %+v", r)
	}
	g.mustPrint("Server:", "version")
	forward := g.attend(g.command(context.Background(), "forward", service, "9007", service+":7/udp"))
	forward.waitOutput("127.0.0.1:9007 leads to " + service + ":7/udp on staging. Press Ctrl-C")
	local := regexp.MustCompile(`(\S+) leads to \S+:80 `).FindStringSubmatch(forward.out.String())
	if r := g.program(nil, "curl", "-fsS", "--noproxy", "*", "http://"+local[1]+"/"); !strings.Contains(r.stdout, service) {
		g.t.Errorf("the forwarded port: %+v", r)
	}
	forward.process.Kill()
}

// printsMatch returns an error unless a command's output matches a regular expression.
func (n *node) printsMatch(pattern string, args ...string) error {
	out, err := n.try(args...)
	if err == nil && !regexp.MustCompile(pattern).MatchString(out) {
		err = fmt.Errorf("it prints:\n%s", out)
	}
	return err
}

// replaceAsGuest ends with the guest's removal, while its command replaces the service.
func replaceAsGuest(m, g *node, service string) {
	g.t.Helper()
	script := `echo "$COLOR at $HOME"; read line`
	first := g.sandbox([]string{"--replace", service}, "sh", "-c", script)
	first.waitOutput("green at " + filepath.Dir(g.stateDir))
	replaced := service + " was replaced by " + g.name
	m.waitMentions(replaced, "service", "ls")
	first.stdin.Close()
	eventually.NoError(m.t, "the replacement ends with the command", func() error {
		if out := m.must("service", "ls"); strings.Contains(out, replaced) {
			return errors.New(out)
		}
		return nil
	})

	g.must("down")
	g.mustPrint("up again, as a guest", "up")
	g.mustPrint(g.name, "status", "--format", "{{.Hostname}}")
	second := g.sandbox([]string{"--replace", service}, "sh", "-c", script)
	second.waitOutput("green at ")
	m.must("guest", "rm", g.name)
	second.waitOutput("a manager has removed this guest")
	second.stdin.Close()
	m.mustPrint("removed", "guest", "ls", "-a", "--filter", "invitation="+g.name, "--format", "{{.EndReason}}")
	g.waitMentions("removed", "status")
	g.mustRefuse("To use a new invitation", "up")
}

func changeInvitation(m, g *node) {
	g.t.Helper()
	file := filepath.Join(filepath.Dir(g.stateDir), "invitation")
	gone := g.name + "-gone"
	m.must("network", "create", gone)
	token := m.must("invite", "create", "-q", g.name+"-2", "--network", gone+",other,staging", "--expires", "never")
	m.must("network", "rm", gone)
	if err := os.WriteFile(file, []byte(token), 0o600); err != nil {
		g.t.Fatal(err)
	}
	g.mustPrint("Joined as a guest. Networks: ", "up", "--join-token-file", file)
	g.must("run", "--network", "other", "--", "true")
	g.mustPrint("service: web-"+g.name, "run", "--", "curl", "-fsS", "http://web-"+g.name+"/") // on all networks that exist
	g.mustPrint("checks", "doctor")
	g.must("swarm", "leave")
	m.waitPrints("", "guest", "ls", "-q", "--filter", "invitation="+g.name+"-2")
}

// TestGuestForgetsFailedOption: the guest has joined when it finds that it cannot open a port.
func TestGuestForgetsFailedOption(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	m := singleNode(t)
	m.must("network", "create", "-d", "overlay", "net")
	invitation := m.must("invite", "create", "-q", "--network", "net", "carol")
	g := newNode(t, m.host, "guest", "127.0.0.1")
	if r := g.run("up", "--foreground", "--join", invitation, "--dns", "192.0.2.53"); r.code == 0 || !strings.Contains(r.stderr, "--dns") {
		t.Fatalf("a start with another machine's address: %+v", r)
	}
	g.start("up", "--foreground", "--join", invitation)
	g.waitLog("guest is ready")
}

// TestGuestNameStays: while staging's db is removed, and then its network, no way of a guest leads to production's.
func TestGuestNameStays(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	lab.Program(t, "curl")
	m := newNode(t, hosts[0], "server", addrs[0]).up()
	deploy := func(network string) {
		m.must("network", "create", network)
		m.serve(network+"_db", "--network", "name="+network+",alias=db", "ovnd/whoami")
	}
	deploy("staging")
	deploy("prod")
	token := m.must("invite", "create", "-q", "dev", "--network", "staging", "--network", "prod")
	var guests []*node
	for i, env := range []string{"OVND_GUEST_ONLY=", "OVND_GUEST_ONLY=1"} {
		g := newNode(t, hosts[1+i], fmt.Sprint("guest", i), "")
		g.env, g.log = []string{env}, filepath.Join(g.stateDir, "ovnd.log")
		t.Cleanup(func() { g.run("down") })
		g.must("up", "--join", token)
		guests = append(guests, g)
	}
	get := func(name string, options ...string) []string {
		return slices.Concat([]string{"run"}, options, []string{"--", "curl", "-fsS", "-m", "10", "http://" + name + "/"})
	}
	expectStaging := func() {
		for _, g := range guests {
			g.waitMentions("service: staging_db", get("db")...)
		}
	}
	expectNone := func(why string) {
		for _, g := range guests {
			eventually.True(t, "the guest learns of the removal", func() bool {
				return strings.Contains(g.run("nc", "--network", "staging", "db", "80").stderr, why)
			})
			if r := g.run(get("db")...); r.code == 0 {
				t.Errorf("%s reaches %s", g.name, r.stdout)
			}
			g.mustRefuse("write db.prod", "nc", "db", "80")
			g.mustRefuse("write db.prod", "forward", "db")
			g.mustPrint("service: prod_db", get("db.prod")...)
			g.mustPrint("service: prod_db", get("db", "--network", "prod")...)
		}
	}
	expectStaging()
	m.must("service", "rm", "staging_db")
	expectNone("no such name")
	m.waitSucceeds("network", "rm", "staging")
	expectNone("was removed")
	deploy("staging")
	expectStaging()
}
