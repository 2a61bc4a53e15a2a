package e2e

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// managerArgs returns the arguments of `up` that make a node a manager beside this one.
func (n *node) managerArgs() []string {
	return []string{"--join", n.token("manager"), hostPort(n.addr, 2377)}
}

// waitGuest waits until a manager lists a guest of a name for which a condition holds.
func (n *node) waitGuest(name, what string, holds func(types.Guest) bool) {
	n.t.Helper()
	eventually.NoError(n.t, name+" "+what, func() error {
		guests, err := askNode(n, (*client.Client).Guests)
		if err == nil && !slices.ContainsFunc(guests, func(g types.Guest) bool { return g.Name == name && holds(g) }) {
			return fmt.Errorf("%+v", guests)
		}
		return err
	})
}

// waitPage waits until a guest gets a page from a name.
func (n *node) waitPage(name string) {
	n.t.Helper()
	eventually.NoError(n.t, name+" answers "+n.name, func() error {
		if r := n.runWith(strings.NewReader("GET / HTTP/1.0\r\n\r\n"), "nc", name, "80"); !strings.Contains(r.stdout, " 200 ") {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
}

// echoFrom opens a connection from a guest to a name's echo port. The result sends a line and waits for it.
func echoFrom(n *node, name string) (exchange func(line string)) {
	n.t.Helper()
	api, err := client.New("unix://" + n.status().Addresses.API)
	if err != nil {
		n.t.Fatal(err)
	}
	var conn *client.Stream
	eventually.NoError(n.t, "a connection to "+name, func() (err error) {
		conn, err = api.Connect(context.Background(), types.ConnectRequest{Target: name + ":7"})
		return err
	})
	n.t.Cleanup(func() { conn.Close() })
	lines := bufio.NewReader(conn)
	return func(line string) {
		n.t.Helper()
		conn.SetDeadline(time.Now().Add(2 * patience))
		fmt.Fprintln(conn, line)
		got, err := lines.ReadString('\n')
		if strings.HasPrefix(got, "host=") { // ovnd/whoami introduces itself
			got, err = lines.ReadString('\n')
		}
		if got != line+"\n" {
			n.t.Fatalf("%s echoes %q to %s, want %q: %v", name, got, n.name, line, err)
		}
	}
}

// echoOn serves echoes on a host's loopback interface, and returns the port.
func echoOn(t *testing.T, host *lab.Host) string {
	var l net.Listener
	if err := host.Do(func() (err error) { l, err = net.Listen("tcp", "127.0.0.1:0"); return err }); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	go serve(l, func(c net.Conn) { io.Copy(c, c) })
	return fmt.Sprint(l.Addr().(*net.TCPAddr).Port)
}

// TestGuestsOfThreeManagers has two guests at different managers talk to each other and to a task, while the
// leader dies that made their invitation and serves one of them. Then a second manager dies.
func TestGuestsOfThreeManagers(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	m1 := newNode(t, hosts[0], "m1", addrs[0]).up()
	m2 := newNode(t, hosts[1], "m2", addrs[1]).up(m1.managerArgs()...)
	m3 := newNode(t, hosts[2], "m3", addrs[2]).up(m1.managerArgs()...)
	m1.must("network", "create", "-d", "overlay", "--opt", "encrypted", "net")
	m1.serve("web", "--network", "net", "--constraint", "node.hostname==m3", "ovnd/whoami")
	testLastUse(t, m2, m1, m2, m3)

	invitation := m1.must("invite", "create", "-q", "--network", "net", "--replace", "web", "--addr", m1.addr, "team")
	alice := laptopOf(t, hosts[1], "alice", invitation)
	bob := laptopOf(t, hosts[2], "bob", invitation, m2.addr)
	m3.waitGuest("alice", "is at m1", func(g types.Guest) bool { return g.Manager == "m1" && g.State == types.GuestConnected })
	m3.waitGuest("bob", "is at m2", func(g types.Guest) bool { return g.Manager == "m2" })
	bob.attend(bob.command(context.Background(), "expose", "bobs:7", echoOn(t, bob.host)))
	toBob, toWeb := echoFrom(alice, "bobs"), echoFrom(alice, "web")
	toBob("before")
	toWeb("before")
	alice.attend(alice.command(context.Background(), "expose", "--replace", "web:7", echoOn(t, alice.host)))
	m3.waitMentions("alice", "service", "ls")
	bob.refuses("replaced by alice", "expose", "--replace", "web:80", "3000")
	m3.refuses("replaced by alice", "expose", "--replace", "web:80", "3000")

	m1.kill()
	toBob("after")
	toWeb("after")
	m3.waitGuest("alice", "has moved", func(g types.Guest) bool { return g.Manager != "m1" && g.State == types.GuestConnected })
	eventually.NoError(m3.t, "her replacement has moved too", func() error {
		if r := bob.run("ping", "web"); r.code != 0 || strings.Count(r.stdout, "web.") != 1 || !strings.Contains(r.stdout, "web.alice.guest") {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
	m3.waitSucceeds("guest", "rm", "alice")
	alice.waitMentions("a manager has removed this guest", "status")
	bob.waitPage("web")
	m2.waitGuest("alice", "has left only her record", func(g types.Guest) bool {
		return g.State == types.GuestEnded && len(g.Addresses) == 0 && g.JoinedFrom.String() == addrs[1]
	})
	laptopOf(t, hosts[1], "carol", invitation, m3.addr).waitPage("web")

	toWeb = echoFrom(bob, "web")
	m2.kill()
	toWeb("without a quorum")
}

// testLastUse lets more machines than an invitation allows join at all managers at once.
func testLastUse(t *testing.T, inviting *node, managers ...*node) {
	token := parseInvitation(t, inviting.must("invite", "create", "-q", "--network", "net", "--uses", "2", "pair"))
	var all sync.WaitGroup
	answers := make([]string, 4*len(managers))
	for _, m := range managers {
		m.waitSucceeds("invite", "inspect", "pair")
	}
	for i := range answers {
		all.Go(func() {
			m := managers[i%len(managers)]
			switch _, first, err := greetManager(t, m.host, m.addr, token, newGuestKey(t), token.Secret[:]); {
			case err != nil:
				answers[i] = err.Error()
			case first.Error != nil:
				answers[i] = first.Error.Text
			default:
				answers[i] = "welcome"
			}
		})
	}
	all.Wait()
	if text := strings.Join(answers, "\n"); strings.Count(text, "welcome") != 2 || strings.Count(text, "used up") != len(answers)-2 {
		t.Errorf("an invitation for two machines answers:\n%s", text)
	}
}

// TestGuestsWithReleaseAsLeader has the previous release lead the swarm, allocate the guest's address and run the task.
func TestGuestsWithReleaseAsLeader(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	earlier := newestRelease(t)
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	old := newNode(t, hosts[0], "old", addrs[0]).upInBackground(earlier).tolerateAbsence()
	m := newNode(t, hosts[1], "new", addrs[1]).up(old.managerArgs()...)
	old.must("network", "create", "-d", "overlay", "plain")
	old.must("network", "create", "-d", "overlay", "--opt", "encrypted", "sealed")
	old.serve("a", "--network", "plain", "--constraint", "node.hostname==old", "ovnd/whoami")
	old.serve("b", "--network", "sealed", "--constraint", "node.hostname==old", "ovnd/whoami")
	// The guest tries the old manager first.
	g := laptopOf(t, hosts[2], "laptop", m.must("invite", "create", "-q", "--network", "plain", "--network", "sealed", "--replace", "a", "--addr", old.addr, "--addr", m.addr, "team"))
	g.waitSucceeds("run", "--network", "plain", "--", "curl", "-fsS", "-m", "3", "http://a/")
	g.waitSucceeds("run", "--network", "sealed", "--", "curl", "-fsS", "-m", "3", "http://b/")
	if r := g.run("run", "--replace", "a", "--", "sleep", "1"); r.code != 0 || strings.Contains(r.stderr, "share their connections") {
		t.Errorf("a replacement fails, or takes the release's node for Docker's: %+v", r)
	}
	old.waitPrints("a\nb", "service", "ls", "--format", "{{.Name}}")

	// A guest's lease does not keep a network in use.
	g.startAgent("--network", "sealed")
	old.waitSucceeds("service", "rm", "b")
	m.waitSucceeds("network", "rm", "sealed")

	newNode(t, hosts[2], "third", addrs[2]).up(old.managerArgs()...) // keeps the quorum
	old.must("down")
	old.upInBackground(earlier) // it reads the records from its log
	old.waitSucceeds("service", "scale", "-d", "a=2")
	m.waitSucceeds("invite", "inspect", "team")
	g.waitSucceeds("run", "--network", "plain", "--", "curl", "-fsS", "-m", "3", "http://a/")
}

// guests lets a guest of the ovnd manager reach the container on Docker's node.
func (m *mixed) guests() {
	m.Helper()
	g := laptopOf(m.T, m.ovnd.host, "laptop", m.ovnd.must("invite", "create", "-q", "--network", "net", "team"))
	visitor := g.startAgent("--name", "visitor")
	for from, name := range map[*sandbox]string{visitor: "theirs", m.theirs: "visitor"} {
		to := from.waitNames(name, 1)[0]
		eventually.NoError(m.ovnd.t, "a ping is answered", func() error { return from.ask(nil, "ping", to, "1000") })
		from.mustAsk(nil, "send", to, fmt.Sprint(4<<20))
	}
	if services := m.manage("service", "ls"); strings.Contains(services, "ovnd-guest") {
		m.Errorf("leases are listed as services: %s", services)
	}
	g.down()
}

// guestsOfFollower is guests while Docker leads the swarm, stores the records and allocates the addresses.
func (m *mixed) guestsOfFollower() {
	m.Helper()
	if !tier.Soaking() {
		return
	}
	m.manage("node", "promote", m.ovnd.name)
	m.ovnd.waitSucceeds("invite", "ls")
	m.guests()
	m.manage("node", "demote", m.ovnd.name)
	m.ovnd.waitPrints("false", "info", "--format", "{{.Swarm.ControlAvailable}}")
}

// TestGuestFollowsRestore restores the only manager from a backup, at another address.
func TestGuestFollowsRestore(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	old := newNode(t, hosts[0], "n1", addrs[0]).up()
	old.must("network", "create", "-d", "overlay", "net")
	old.serve("web", "--network", "net", "ovnd/whoami")
	invitation := old.must("invite", "create", "-q", "--network", "net", "--uses", "1", "carol")
	g := laptopOf(t, hosts[1], "laptop", invitation)
	g.waitPage("web")
	file := filepath.Join(filepath.Dir(old.stateDir), "swarm.tar.gz")
	old.must("swarm", "backup", file)
	old.kill()

	m := newNode(t, hosts[2], "restored", addrs[2])
	m.byOwner(ovndPath, "up", "--advertise-addr", m.addr, "--restore", file)
	t.Cleanup(m.killByPID)
	g.waitMentions("No manager answers", "status", "--format", "{{json .Warnings}}")
	if r := g.run("up", hostPort(m.addr, 2377)); r.code != 0 || r.stderr != "" {
		t.Errorf("up with the new address: %+v", r)
	}
	g.waitPage("web")
	newNode(t, hosts[1], "second", "").refuses("used up", "up", "--join", invitation, m.addr)
}
