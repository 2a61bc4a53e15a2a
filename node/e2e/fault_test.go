package e2e

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/lab"
)

// openFault makes a fault by the API, which lasts until ctx ends or it is closed.
func (n *node) openFault(ctx context.Context, req types.FaultRequest) *client.Fault {
	n.t.Helper()
	api, err := client.New("unix://" + filepath.Join(n.stateDir, "run", "ovnd.sock"))
	if err != nil {
		n.t.Fatal(err)
	}
	n.t.Cleanup(api.Close)
	f, err := api.OpenFault(ctx, req)
	if err != nil {
		n.t.Fatal(err)
	}
	return f
}

// startFault runs "ovnd fault" in the background, and waits until the fault is in force.
func (n *node) startFault(args ...string) *sandbox {
	n.t.Helper()
	s := n.attend(n.command(context.Background(), append([]string{"fault"}, args...)...))
	s.waitOutput("Fault ")
	return s
}

// hasFaults returns a condition: the node applies so many faults.
func (n *node) hasFaults(want int) func() error {
	return func() error {
		st, err := n.tryStatus()
		if err == nil && len(st.Faults) != want {
			err = fmt.Errorf("%s has the faults %v, want %d", n.name, st.Faults, want)
		}
		return err
	}
}

// expectSilence checks that an agent's connection is neither accepted nor refused.
func (s *sandbox) expectSilence(host string) {
	s.node.t.Helper()
	if err := s.ask(nil, "dial", withPort(host, agentPort), "500ms"); err == nil || !strings.Contains(err.Error(), "i/o timeout") {
		s.node.t.Errorf("connection to %s: %v, want silence", host, err)
	}
}

const stackLabel = "com.docker.stack.namespace=shop"

// TestFaults: the command api is on the manager, and the service shop_db of a stack on a worker.
func TestFaults(t *testing.T) {
	t.Parallel()
	hosts, addrs := oneMachine(t)
	m := newNode(t, hosts[0], "n1", addrs[0]).up().tolerateAbsence()
	join := m.joinArgs()
	w, late := newNode(t, hosts[1], "n2", addrs[1]).up(join...), newNode(t, hosts[2], "n3", addrs[2])
	m.must("network", "create", "--attachable", "net")
	m.serve("shop_db", "--label", stackLabel, "--constraint", "node.hostname==n2", "--network", "name=net,alias=db",
		"--stop-grace-period", brief, "--env", agentEnv+"=1", "host", testProgram(t), "serve")
	api := m.startAgent("--network", "net", "--name", "api")
	api.open("db")
	run := subtests(t, m, w, late)
	run("cut", func(t *testing.T) { testCut(t, m, w, api) })
	run("command", func(t *testing.T) { testFaultWithCommand(t, m, w) })
	run("refusals", func(t *testing.T) { testFaultRefusals(t, m, w, api) })
	run("later", func(*testing.T) { testFaultHoldsLater(m, late, join, api) })
	run("the manager is killed", func(t *testing.T) {
		fault := m.startFault("api", "db", "--loss", "1%")
		m.kill()
		if err := fault.process.Wait(); err == nil || !strings.Contains(fault.out.String(), "ended early") {
			t.Errorf("%v: %s", err, fault.out)
		}
		w.eventually("the lease ends", w.hasFaults(0))
	})
}

func testCut(t *testing.T, m, w *node, api *sandbox) {
	other := w.startAgent("--network", "net", "--name", "other")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	m.openFault(ctx, types.FaultRequest{From: "api", To: "db", Cut: true})
	if err := w.hasFaults(1)(); err != nil {
		t.Error(err)
	}
	api.expectSilence("db")
	api.expectSilence("tasks.db")
	other.open("db")
	w.mustPrint("between api and db: cut", "status")
	r := m.run("check", "api", "db:7000/udp")
	if r.code != 1 || !strings.Contains(r.stdout, "fail  fault    shop_db.1 on node n2 does not answer because of the fault between api and db: cut") {
		t.Errorf("check: %+v", r)
	}
	if st, _ := m.tryStatus(); st.Drops["fault"] == 0 {
		t.Errorf("drops: %v", st.Drops)
	}
	time.AfterFunc(100*time.Millisecond, cancel)
	api.mustAsk(nil, "exchange") // the open connection waits

	killed := m.startFault("oth*", "db.1:7000", "--cut")
	other.expectSilence("db")
	other.mustAsk(nil, "exchange") // another port
	killed.process.Kill()
	w.eventually("the fault ends", w.hasFaults(0))
	other.mustAsk(nil, "dial", hostPort("db", agentPort))
}

func testFaultWithCommand(t *testing.T, m, w *node) {
	r := m.run("fault", "api", "db", "--delay", "1ms", "--loss", "2%", "--seed", "7", "--", "sh", "-c", `"$0" check api db:7000; exit 7`, ovndPath)
	const fault = "between api and db: delay 1ms, loss 2%, seed 7"
	if r.code != 7 || !strings.HasPrefix(r.stdout, "Fault "+fault+".\n") || !strings.Contains(r.stdout, "meet the fault "+fault) {
		t.Errorf("%+v", r)
	}
	m.must("fault", "api", "db", "--cut", "--for", "1ms")
	interrupted := m.startFault("api", "db", "--cut")
	if err := errors.Join(interrupted.process.Signal(syscall.SIGTERM), interrupted.process.Wait(), m.hasFaults(0)(), w.hasFaults(0)()); err != nil {
		t.Errorf("%v: %s", err, interrupted.out)
	}
}

func testFaultRefusals(t *testing.T, m, w *node, api *sandbox) {
	expectError(t, m.run("fault", "api", "db.2", "--cut", "--", "echo", "ran"), 125, "db.2 not found")
	expectError(t, w.run("fault", "api", "db", "--cut", "--for", "1ms"), 125, "only a manager")

	// The node's own connection to a task does not pass the switch, unless the fault came first.
	m.serve("near", "--constraint", "node.hostname==n1", "--network", "net", "--stop-grace-period", brief, "--env", agentEnv+"=1", "host", testProgram(t), "serve")
	m.waitMentions("agent ready", "service", "logs", "near")
	nc := func() *sandbox {
		s := m.attend(m.command(context.Background(), "nc", "--network", "net", "tasks.near", fmt.Sprint(agentPort+1)))
		fmt.Fprintln(s.stdin, "echo")
		s.waitOutput("echo")
		return s
	}
	fault := m.openFault(t.Context(), types.FaultRequest{From: "*", To: "near", Delay: time.Millisecond})
	bySwitch := nc()
	if err := fault.Close(); err != nil {
		t.Error(err)
	}
	m.must("fault", "*", "near", "--cut", "--for", "1ms")
	byKernel := nc()
	expectError(t, m.run("fault", "*", "near", "--cut", "--for", "1ms"), 125, "port 7001 of near.1", "past its switch")
	bySwitch.process.Kill()
	byKernel.process.Kill()
	if err := errors.Join(m.hasFaults(0)(), w.hasFaults(0)(), api.ask(nil, "exchange")); err != nil {
		t.Errorf("after the refusals: %v", err)
	}
}

// testFaultHoldsLater: a node joins, gets a task, which has no TUN device, and restarts.
func testFaultHoldsLater(m, late *node, join []string, api *sandbox) {
	fault := m.startFault("db*", "api", "--cut", "--one-way")
	late.up(append([]string{"--tun", "never"}, join...)...)
	fault.waitOutput("node n3 was without the fault, and has it now")
	m.serve("shop_db2", "--label", stackLabel, "--constraint", "node.hostname==n3", "--network", "net", "ovnd/whoami")
	api.waitNames("shop_db2", 1)
	api.expectSilence("shop_db2:80")
	late.kill()
	late.up("--tun", "never")
	late.eventually("the restarted node has the fault", late.hasFaults(1))
	fault.process.Kill()
	m.eventually("the fault has ended", func() error { return api.ask(nil, "dial", "shop_db2:80", silence) })

	late.down()
	late.up("--no-remote-access")
	m.eventually("the node refuses", func() error {
		if r := m.run("fault", "api", "db", "--cut", "--for", "1ms"); !strings.Contains(r.stderr, "node n3 cannot apply the fault: it was started with --no-remote-access") {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
	late.must("swarm", "leave")
	m.must("node", "rm", "--force", "n3")
}

// TestFaultWithRelease: a node from before faults refuses them, until it is upgraded.
func TestFaultWithRelease(t *testing.T) {
	needReleases(t)
	t.Parallel()
	hosts, addrs := oneMachine(t)
	m := newNode(t, hosts[0], "n1", addrs[0]).up().tolerateAbsence()
	old := newNode(t, hosts[1], "old", addrs[1]).upInBackground(earlierProgram(t, fifthRelease), m.joinArgs()...)
	m.waitPrints("Ready\nReady", "node", "ls", "--format", "{{.Status}}")
	m.must("service", "create", "-d", "--name", "db", "--replicas", "0", "ovnd/whoami")
	fault := []string{"fault", "db", "db", "--cut", "--for", "1ms"}
	expectError(t, m.run(fault...), 125, "node old cannot apply the fault: it runs an earlier version")
	old.upgrade()
	m.waitSucceeds(fault...)
}

// localhostScript cuts the command of "ovnd test" off from published ports. The node connects to those of alone.
const localhostScript = `create() { ovnd service create -q --update-monitor 1ms --name "$@" ovnd/whoami >/dev/null; }
create web --network test_default -p 80:80 & create alone -p 81:80; wait
ovnd fault test web:80 --cut -- curl -s -m 0.5 localhost; echo "cut: $?"
ovnd fault test alone --cut -- true
curl -s localhost`

func TestFaultAtLocalhost(t *testing.T) {
	t.Parallel()
	lab.Program(t, "curl")
	n := testUser(t)
	n.wantTest(n.run("test", "--", "sh", "-c", localhostScript), 0, "^cut: 28$", "alone has no attachable network", "^service: web")
}
