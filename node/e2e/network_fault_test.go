package e2e

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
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
	tier.CI(t)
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
	run("reset", func(t *testing.T) { testReset(t, m, api) })
	run("a job that ends", func(t *testing.T) { testDelayOfJob(t, m, w, api) })
	run("outside", func(t *testing.T) { testFaultOutside(t, hosts[0], m, api) })
	run("refusals", func(t *testing.T) { testFaultRefusals(t, m, w, api) })
	run("later", func(*testing.T) { testFaultHoldsLater(m, late, join, api) })
	run("the manager is killed", func(t *testing.T) {
		fault := m.startFault("api", "db", "--loss", "1%")
		m.kill()
		if err := fault.process.Wait(); err == nil || !strings.Contains(fault.out.String(), "ended early") {
			t.Errorf("%v: %s", err, fault.out)
		}
		eventually.NoError(w.t, "the lease ends", w.hasFaults(0))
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
	eventually.NoError(w.t, "the fault ends", w.hasFaults(0))
	other.mustAsk(nil, "dial", hostPort("db", agentPort))
}

func testFaultWithCommand(t *testing.T, m, w *node) {
	r := m.run("fault", "api", "db", "--delay", "1ms", "--loss", "2%", "--seed", "7", "--", "sh", "-c", `"$0" check api db:7000; exit 7`, ovndPath)
	const fault = "between api and db: delay 1ms, loss 2%, seed 7"
	if r.code != 7 || !strings.HasPrefix(r.stdout, "Fault "+fault+".\n") || !strings.Contains(r.stdout, "are affected by the fault "+fault) {
		t.Errorf("%+v", r)
	}
	if !strings.Contains(r.stderr, "ovnd fault: the fault met ") || strings.Contains(r.stderr, "warning") {
		t.Errorf("the report is %q", r.stderr)
	}
	expectError(t, m.run("fault", "api", "db:9", "--cut", "--for", "1ms"), 0, "warning: the fault met no packet")
	interrupted := m.startFault("api", "db", "--cut")
	if err := errors.Join(interrupted.process.Signal(syscall.SIGTERM), interrupted.process.Wait(), m.hasFaults(0)(), w.hasFaults(0)()); err != nil {
		t.Errorf("%v: %s", err, interrupted.out)
	}
}

func testReset(t *testing.T, m *node, api *sandbox) {
	m.must("fault", "api", "db:7000,db:7001", "--reset", "--", "true") // the open connection is idle
	api.fails("connection reset", "exchange")

	api.open("db")
	fault := m.openFault(t.Context(), types.FaultRequest{From: "api,db", To: "db.1:7000", Reset: true})
	api.fails("connection refused", "dial", hostPort("db", agentPort))
	api.mustAsk(nil, "exchange") // another port
	if r := m.run("check", "api", "db:7000"); !strings.Contains(r.stdout, "refuses the connection because of the fault between api,db and db.1:7000: reset") {
		t.Errorf("check: %+v", r)
	}
	if report, err := fault.End(); err != nil || report.Dropped == 0 {
		t.Errorf("the report is %+v, %v", report, err)
	}
	api.mustAsk(nil, "dial", hostPort("db", agentPort))
}

// testDelayOfJob: a job on the worker sends a datagram, and ends while the fault still holds that.
func testDelayOfJob(t *testing.T, m, w *node, api *sandbox) {
	for i, delay := range []time.Duration{300 * time.Millisecond, 10 * time.Minute} {
		fault := m.openFault(t.Context(), types.FaultRequest{From: "*", To: "api:7000/udp", Delay: delay})
		began := time.Now()
		w.must("run", "--network", "net", "--", lab.Program(t, "bash"), "-c", "echo "+clearMark+" >/dev/udp/"+api.addr()+"/7000")
		eventually.NoError(m.t, "the datagram arrives", func() error {
			var heard int
			api.mustAsk(&heard, "heard")
			if heard <= i {
				return fmt.Errorf("%d have arrived", heard)
			}
			return nil
		})
		if took := time.Since(began); took < 300*time.Millisecond {
			t.Errorf("it has arrived after %v", took)
		}
		if err := fault.Close(); err != nil {
			t.Error(err)
		}
	}
}

// testFaultOutside: the machine has an address with an echo server, which a service on the worker knows by name.
func testFaultOutside(t *testing.T, machine *lab.Host, m *node, api *sandbox) {
	const addr = "192.0.2.1"
	machine.Addr("lo", addr+"/32")
	var l net.Listener
	if err := machine.Do(func() (err error) { l, err = net.Listen("tcp", hostPort(addr, agentPort+1)); return err }); err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go serve(l, func(c net.Conn) { io.Copy(c, c) })
	api.open(addr)
	m.must("fault", "api", "192.0.2.0/24", "--reset", "--", "true")
	api.fails("connection reset", "exchange")
	fault := m.openFault(t.Context(), types.FaultRequest{From: "api", To: addr + ":7001", Cut: true})
	api.expectSilence(addr + ":7001")
	api.fails("connection refused", "dial", addr+":7002")
	api.open("db")
	if report, err := fault.End(); err != nil || report.Dropped == 0 {
		t.Errorf("the report is %+v, %v", report, err)
	}

	m.serve("shop", "--constraint", "node.hostname==n2", "--network", "net", "--host", "pay.example:"+addr, "ovnd/whoami")
	r := m.run("fault", "shop", "pay.example", "--reset", "--", ovndPath, "check", "shop", "pay.example:7001")
	if r.code != 1 || !strings.Contains(r.stdout, "because of the fault between shop and pay.example: reset") {
		t.Errorf("%+v", r)
	}
	m.must("check", "shop", "pay.example:7001")
}

func testFaultRefusals(t *testing.T, m, w *node, api *sandbox) {
	expectError(t, m.run("fault", "api", "db.2", "--cut", "--", "echo", "ran"), 125, "db.2 not found")
	expectError(t, w.run("fault", "api", "db", "--cut", "--for", "1ms"), 125, "only a manager")
	m.must("network", "create", "other")
	m.must("service", "create", "-d", "--name", "apart", "--replicas", "0", "--network", "other", "-p", "8080:80", "ovnd/whoami")
	m.serve("onhost", "--network", "host", "--stop-grace-period", brief, "host", "sleep", "600")
	for ends, want := range map[string]string{
		"api apart": "no network in common", "* apart:8080": "write apart:80", "api onhost": "on the network host", "api api": "both ends are api",
		"shop:7000 db": "write db:7000", "api db,bd": "bd not found", "api " + api.addr(): "belongs to network net",
	} {
		from, to, _ := strings.Cut(ends, " ")
		expectError(t, m.run("fault", from, to, "--reset", "--for", "1ms"), 125, want)
	}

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
	expectError(t, m.run("fault", "*", "near", "--cut", "--for", "1ms"), 125, "port 7001 of near.1", "bypasses the node's switch")
	m.must("fault", "*", "near", "--reset", "--for", "1ms")
	for _, s := range []*sandbox{bySwitch, byKernel} {
		eventually.NoError(m.t, "the reset ends nc", func() error {
			if !s.ended() {
				return errors.New("it runs")
			}
			return nil
		})
	}
	if err := errors.Join(m.hasFaults(0)(), w.hasFaults(0)(), api.ask(nil, "exchange")); err != nil {
		t.Errorf("after the refusals: %v", err)
	}
}

// testFaultHoldsLater: a node joins, gets a task, which has no TUN device, and restarts. That is a gap.
func testFaultHoldsLater(m, late *node, join []string, api *sandbox) {
	fault := m.startFault("db*", "api", "--cut", "--one-way")
	late.up(append([]string{"--tun", "never"}, join...)...)
	fault.waitOutput("node n3 was without the fault, and has it now")
	m.serve("shop_db2", "--label", stackLabel, "--constraint", "node.hostname==n3", "--network", "net", "ovnd/whoami")
	api.waitNames("shop_db2", 1)
	api.expectSilence("shop_db2:80")
	late.kill()
	late.up("--tun", "never")
	fault.waitOutput("packets may have passed without it")
	if err := fault.process.Wait(); err == nil || !strings.Contains(fault.out.String(), "ended early") {
		m.t.Errorf("after the restart: %v: %s", err, fault.out)
	}
	eventually.NoError(m.t, "the fault has ended", func() error { return api.ask(nil, "dial", "shop_db2:80", silence) })

	late.down()
	late.up("--no-remote-access")
	eventually.NoError(m.t, "the node refuses", func() error {
		if r := m.run("fault", "api", "db", "--cut", "--for", "1ms"); !strings.Contains(r.stderr, "node n3 cannot apply the fault: it was started with --no-remote-access") {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
	late.must("swarm", "leave")
	m.must("node", "rm", "--force", "n3")
}

// TestFaultWithRelease has a manager of this version and one of the previous release. Each applies the other's faults.
func TestFaultWithRelease(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	hosts, addrs := oneMachine(t)
	m := newNode(t, hosts[0], "n1", addrs[0]).up()
	old := newNode(t, hosts[1], "old", addrs[1]).upInBackground(newestRelease(t), m.managerArgs()...)
	m.must("network", "create", "--attachable", "net")
	agents := map[*node]*sandbox{m: m.startAgent("--network", "net", "--name", "at-n1"), old: old.startAgent("--network", "net", "--name", "at-old")}
	for maker, other := range map[*node]*node{m: old, old: m} {
		from, to := "at-"+other.name, "at-"+maker.name
		agents[other].open(to)
		fault := maker.openFault(t.Context(), types.FaultRequest{From: from, To: to, Cut: true, OneWay: true})
		agents[other].expectSilence(to)
		if report, err := fault.End(); err != nil || report.Dropped == 0 {
			t.Errorf("the report of %s is %+v, %v", maker.name, report, err)
		}
		maker.must("fault", from, to, "--reset", "--for", "1ms")
	}
}

// localhostScript cuts the command of "ovnd test" off from published ports. The node connects to those of alone.
const localhostScript = `create() { ovnd service create -q --update-monitor 1ms --name "$@" ovnd/whoami >/dev/null; }
create web --network test_default -p 80:80 & create alone -p 81:80; wait
for to in 127.0.0.1 '[::1]'; do
  ovnd fault test web:80 --cut -- curl -s -m 0.5 -w "$to connects in %{time_connect}\n" "$to"
  ovnd fault test web --delay 200ms -- curl -s -o /dev/null -w "$to is slow: %{http_code} %{time_connect}\n" "$to"
  ovnd fault test web --reset -- curl -s "$to"; echo "$to refuses: $?"
done
ovnd fault test web --cut --for 300ms -- curl -s -o /dev/null -w 'heals: %{http_code}\n' localhost
ovnd fault test alone --cut -- true
curl -s localhost`

func TestFaultAtLocalhost(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	lab.Program(t, "curl")
	n := testUser(t)
	n.wantTest(n.run("test", "--", "sh", "-c", localhostScript), 0, "alone has no attachable network", "^service: web", "^heals: 200$",
		`^127.0.0.1 connects in 0\.0+$`, `^127.0.0.1 is slow: 200 (0\.[4-9]|[1-9])`, "^127.0.0.1 refuses: 7$",
		`^\[::1\] connects in 0\.0+$`, `^\[::1\] is slow: 200 (0\.[4-9]|[1-9])`, `^\[::1\] refuses: 7$`)
}
