package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

var noTUN = []string{"--tun", "never"}

// TestWithoutTUN tests services and proxies on nodes without TUN devices and
// namespaces.
func TestWithoutTUN(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	p := newProxied(t, [3][]string{noTUN, noTUN, noTUN})
	run := subtests(t, p.nodes[:]...)
	run("names", p.names)
	run("errors", p.errors)
	run("nc", p.nc)
	run("datagrams", p.datagrams)
	run("a thousand connections", p.thousand)
	run("published ports", p.published)
	run("a task's surroundings", p.surroundings)
	run("health", p.health)
	run("exit code and log", p.exitAndLog)
	run("update", p.update)
	run("refusals", p.refusals)
	run("a program that does not listen", p.deaf)
	run("restart", p.restart)
	run("load and a dead task", p.load)
	run("a dead node", p.deadNode)
	run("two networks", p.twoNetworks)
	for _, n := range p.nodes {
		checkStatus(t, n)
	}
	run("end", p.end)
}

// TestMixedTUN tests a swarm with both kinds of nodes.
func TestMixedTUN(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	p := newProxied(t, [3][]string{nil, noTUN, {"--tun", "require"}})
	run := subtests(t, p.nodes[:]...)
	run("names", p.names)
	run("published ports", p.published)
	run("forward", p.forward)
	run("expose", p.expose)
	run("load and a dead task", p.load)
	run("sandboxes", func(t *testing.T) {
		for _, n := range []*node{p.nodes[0], p.nodes[2]} {
			client := n.startAgent("--network", "net")
			for _, name := range []string{"web", "rr"} {
				client.waitNames("tasks.web", 3)
				var got fetched
				client.mustAsk(&got, "fetch", "http://"+name+"/", "12", "3")
				if got.Failed > 0 || name == "web" && len(got.Who) != 3 {
					t.Errorf("%s from %s: %+v", name, n.name, got)
				}
			}
			client.stdin.Close()
		}
	})
	run("modes", func(t *testing.T) {
		m := p.nodes[0]
		for i, want := range []string{"true", "false", "true"} {
			got := m.must("node", "inspect", p.nodes[i].name, "--format", `{{index .Description.Engine.Labels "ovnd.tun"}}`)
			if got != want {
				t.Errorf("node inspect %s: ovnd.tun is %s, want %s", p.nodes[i].name, got, want)
			}
			if got := p.nodes[i].must("status", "--format", "{{.TUN.Sandboxes}}"); got != want {
				t.Errorf("status of %s: %s, want %s", p.nodes[i].name, got, want)
			}
		}
		m.serve("boxed", "--network", "net", "--constraint", "engine.labels.ovnd.tun==true", "--mode", "global", "ovnd/whoami")
		if nodes := m.must("service", "ps", "--format", "{{.Node}}", "boxed"); strings.Contains(nodes, "n2") {
			t.Errorf("a service constrained to nodes with TUN runs on %s", nodes)
		}
	})
	for _, n := range p.nodes {
		checkStatus(t, n)
	}
}

// published: the published port of each node leads to all tasks in turn.
func (p *proxied) published(t *testing.T) {
	for _, at := range p.nodes {
		for _, from := range p.nodes[:2] {
			eventually.NoError(from.t, "port 8080 of "+at.name+" leads to all tasks", func() error {
				who := map[string]int{}
				if r := from.curlTasks(who, 6, "http://"+at.addr+":8080/", "--noproxy", "*"); len(who) != 3 {
					return fmt.Errorf("only %v answered, %+v", who, r)
				}
				return nil
			})
		}
	}
}

// byProxy starts a client that uses the first node's proxy.
func (p *proxied) byProxy() *sandbox {
	return startHostAgent(p.nodes[0], agentProxyEnv+"=socks5h://"+proxyAt)
}

// load: a client behind a proxy gets the same answers as one in a sandbox, also when a
// task is killed.
func (p *proxied) load(t *testing.T) {
	client := p.byProxy()
	defer client.process.Kill()
	countTurns(t, p.nodes[0], client, 3, "by the proxy", "http://web/")
	backendDies(t, p.nodes[0], client, 3_000)
}

// deadNode: the task of a killed node is replaced.
func (p *proxied) deadNode(t *testing.T) {
	client := p.byProxy()
	defer client.process.Kill()
	p.nodes[1].kill()
	returnsAfterReplacement(t, p.nodes[0], client, p.nodes[1], noTUN...)
}

// twoNetworks: a name refers only to the services of its network. A service on two
// networks can be reached on both.
func (p *proxied) twoNetworks(t *testing.T) {
	m, n := p.nodes[0], p.nodes[1]
	m.must("network", "create", "-d", "overlay", "--attachable", "--subnet", "10.20.0.0/16", "blue")
	whoami(m, "on-blue", 1, "-d", "--network", "blue")
	whoami(m, "on-both", 2, "-d", "--network", "net", "--network", "blue")
	for _, tc := range []struct{ network, name, answer string }{
		{"net", "on-both", "service: on-both\n"},
		{"blue", "on-both", "service: on-both\n"},
		{"blue", "on-blue", "service: on-blue\n"},
		{"net", "on-blue", "no such name"},
		{"blue", "web", "no such name"},
	} {
		eventually.NoError(n.t, tc.name+" on "+tc.network, func() error {
			r := n.runWith(strings.NewReader("GET / HTTP/1.0\r\n\r\n"), "nc", "--network", tc.network, tc.name, "80")
			if !strings.Contains(r.stdout+r.stderr, tc.answer) {
				return fmt.Errorf("%+v, want %q", r, tc.answer)
			}
			return nil
		})
	}
	m.must("service", "rm", "on-blue", "on-both")
}

// containers returns the names of the containers of a service on this node.
func (n *node) containers(service string) []string {
	n.t.Helper()
	return strings.Fields(n.must("ps", "--format", "{{.Names}}", "--filter", "label=com.docker.swarm.service.name="+service))
}

// deaf: a program that does not listen on its assigned port gets no traffic. Its task
// fails after a minute with an error that names the port, unless health checks are off.
func (p *proxied) deaf(t *testing.T) {
	m := p.nodes[0]
	for name, args := range map[string][]string{"deaf": {"--restart-condition", "none"}, "mute": {"--no-healthcheck"}} {
		m.must(slices.Concat([]string{"service", "create", "-d", "--name", name, "--network", "net", "-p", "80"}, args, []string{"host", "sleep", "1000"})...)
	}
	state := func(service, want string) func() error {
		return func() error {
			if out := m.must("service", "ps", "--no-trunc", "--format", "{{.CurrentState}} {{.Error}}", service); !strings.Contains(out, want) {
				return errors.New(out)
			}
			return nil
		}
	}
	eventually.NoError(m.t, "a task that nobody looks at runs", state("mute", "Running"))
	eventually.NoError(m.t, "one that does not listen starts", state("deaf", "Starting"))
	if tier.Soaking() {
		eventually.Within(2*time.Minute).NoError(m.t, "it has failed", state("deaf", "nothing listens on $PORT"))
	}
	m.must("service", "rm", "deaf", "mute")
}

// surroundings: a task finds its port, its proxy and its names in its environment.
// Several tasks fit on one machine.
func (p *proxied) surroundings(t *testing.T) {
	m := p.nodes[0]
	m.serve("many", "--network", "net", "--replicas", "6", "--env", "PORT=8000", "ovnd/whoami")
	eventually.NoError(m.t, "all replicas answer at the port that the service named", func() error {
		who := map[string]int{}
		if r := m.curlTasks(who, 12, "http://many:8000/", "--noproxy", "", "--proxy", "socks5h://"+proxyAt); len(who) != 6 {
			return fmt.Errorf("%d did, %+v", len(who), r)
		}
		return nil
	})
	names := m.containers("many")
	if len(names) != 2 {
		t.Fatalf("%d of 6 replicas on 3 nodes are here: %v", len(names), names)
	}
	ports := map[string]bool{}
	for _, name := range names {
		ports[m.must("exec", name, "sh", "-c", "echo $PORT $PORT_8000")] = true
		out := m.must("exec", name, "curl", "-sS", "http://web/")
		if line(out, "service") != "web" {
			t.Errorf("a task that fetches http://web/ by its proxy has %q", out)
		}
		r := m.run("exec", name, "curl", "-sS", "-o", "/dev/null", "-w", "%{http_code}", "http://nowhere.invalid/")
		if r.stdout != "502" {
			t.Errorf("a task that fetches from a name that does not exist has %+v", r)
		}
		if r := m.run("exec", name, "curl", "-sS", "http://127.0.0.1:1/"); r.code != 7 {
			t.Errorf("a task's 127.0.0.1 is not the machine's: %+v", r)
		}
	}
	if len(ports) != 2 {
		t.Errorf("two tasks have the ports %v", ports)
	}
	// The task's connections come from its own address.
	out := m.must("exec", names[0], "curl", "-sS", "http://tasks.web/")
	client, _, _ := strings.Cut(line(out, "client"), ":")
	if client != "127.0.0.1" { // each task here is behind a network stack
		t.Errorf("a task without namespaces sees the client %s", client)
	}
	outside := startHostAgent(p.nodes[1])
	defer outside.process.Kill()
	if r := m.run("exec", names[0], "curl", "-sS", "--max-time", "5", "--proxytunnel", "telnet://"+p.nodes[1].addr+":7001"); strings.Contains(r.stderr, "403") {
		t.Errorf("a task does not reach the world outside: %+v", r)
	}
	m.must("service", "rm", "many")
}

// health: a task gets requests once it is healthy.
func (p *proxied) health(t *testing.T) {
	m := p.nodes[0]
	ready := filepath.Join(filepath.Dir(m.stateDir), "ready")
	m.must("service", "create", "-d", "--name", "sick", "--network", "net", "--constraint", "node.hostname==n1", "--env", "PORT=80",
		"--health-cmd", "test -e "+ready, "--health-interval", "100ms", "--health-retries", "1000", "ovnd/whoami")
	m.waitMentions("Starting", "service", "ps", "sick")
	if r := m.curl("http://"+proxyAt, "http://sick/", "-w", "%{http_code}"); !strings.HasSuffix(r.stdout, "503") {
		t.Errorf("a task that is not healthy yet gets requests: %+v", r)
	}
	if err := os.WriteFile(ready, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	eventually.NoError(m.t, "the healthy task answers", func() error {
		if r := m.curl("socks5h://"+proxyAt, "http://sick/"); line(r.stdout, "service") != "sick" {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
	m.must("service", "rm", "sick")
}

// exitAndLog: the swarm learns a task's exit code and output.
func (p *proxied) exitAndLog(_ *testing.T) {
	m := p.nodes[0]
	m.must("service", "create", "-d", "--name", "short", "--restart-condition", "none", "--constraint", "node.hostname==n1", "host", "sh", "-c", "echo said; exit 3")
	eventually.NoError(m.t, "the task's end and words are known", func() error {
		out := m.must("service", "ps", "--no-trunc", "short")
		if !strings.Contains(out, "non-zero exit (3)") {
			return errors.New(out)
		}
		if logs, err := m.try("service", "logs", "short"); err != nil || !strings.HasSuffix(logs, "| said\n") {
			return errors.Join(err, errors.New(logs))
		}
		return nil
	})
	m.must("service", "rm", "short")
}

// update: no request fails while all tasks are replaced.
func (p *proxied) update(t *testing.T) {
	m := p.nodes[0]
	stop := make(chan struct{})
	failed := make(chan error, 1)
	go func() {
		defer close(failed)
		for {
			select {
			case <-stop:
				return
			default:
			}
			if r := m.curl("socks5h://"+proxyAt, "http://web/"); r.code != 0 {
				failed <- fmt.Errorf("%+v", r)
				return
			}
		}
	}()
	m.must("service", "update", "-q", "--env-add", "X=1", "--update-order", "start-first", "web")
	close(stop)
	if err := <-failed; err != nil {
		t.Errorf("a request during an update: %v", err)
	}
	// The new tasks were started on any nodes with room while the old ones were
	// running. The next steps need one on each node.
	m.must("service", "scale", "-d", "web=0")
	m.must("service", "scale", "-d", "web=3")
	for _, n := range p.nodes {
		eventually.NoError(m.t, "a task of web on "+n.name, func() error {
			if now := n.containers("web"); len(now) != 1 {
				return fmt.Errorf("%v", now)
			}
			return nil
		})
	}
}

// refusals: options that need namespaces are refused, not ignored.
func (p *proxied) refusals(t *testing.T) {
	m := p.nodes[0]
	if got := m.must("run", "--network", "net", "--", "curl", "-sS", "--max-time", "120", "http://web/"); line(got, "service") != "web" {
		t.Errorf("ovnd run, which needs no TUN device, gets %q", got)
	}
	for name, args := range map[string][]string{
		"mount": {"--mount", "type=bind,source=/etc,target=/mnt"},
		"host":  {"--host", "x:10.0.0.1"},
	} {
		m.must(append(append([]string{"service", "create", "-d", "--name", name}, args...), "ovnd/whoami")...)
		eventually.NoError(m.t, "the task with "+args[0]+" is rejected", func() error {
			out := m.must("service", "ps", "--no-trunc", name)
			if !strings.Contains(out, "Rejected") || !strings.Contains(out, "this node has no sandboxes (--tun never)") {
				return errors.New(out)
			}
			return nil
		})
		m.must("service", "rm", name)
	}
	if r := m.run("up", "--state-dir", filepath.Join(filepath.Dir(m.stateDir), "x"), "--tun", "perhaps"); r.code != 1 || !strings.Contains(r.stderr, "require") {
		t.Errorf("--tun perhaps: %+v", r)
	}
}

// restart: a killed node finds its tasks again, at the same ports.
func (p *proxied) restart(t *testing.T) {
	n, m := p.nodes[1], p.nodes[0]
	names := n.containers("web")
	if len(names) == 0 {
		t.Fatal("no task on the second node")
	}
	before := n.must("exec", names[0], "sh", "-c", "echo $PORT $http_proxy; echo $PPID")
	n.kill()
	n.up(noTUN...)
	eventually.NoError(n.t, "the task is there again", func() error {
		after, err := n.try("exec", names[0], "sh", "-c", "echo $PORT $http_proxy; echo $PPID")
		if err != nil {
			return err
		}
		if strings.TrimSpace(after) != before {
			return fmt.Errorf("%s, before %s", after, before)
		}
		return nil
	})
	eventually.NoError(m.t, "the task answers again", func() error {
		if r := m.curl("socks5h://"+proxyAt, "http://"+names[0]+"/"); line(r.stdout, "task") != names[0] {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
	eventually.NoError(n.t, "the task reaches its network by the proxy that it knows", func() error {
		out, err := n.try("exec", names[0], "curl", "-sS", "http://rr/")
		if err != nil || line(out, "service") != "rr" {
			return fmt.Errorf("%s, %w", out, err)
		}
		return nil
	})
	m.knowsPeer(n)
}

// end: no processes of tasks remain when their node stops.
func (p *proxied) end(t *testing.T) {
	n := p.nodes[2]
	names := append(n.containers("web"), n.containers("rr")...)
	if len(names) == 0 {
		t.Fatal("no task on the third node")
	}
	var pids []string
	for _, l := range strings.Split(n.must("top", names[0], "-eo", "pid,comm"), "\n")[1:] {
		pids = append(pids, strings.Fields(l)[0])
	}
	if len(pids) == 0 {
		t.Fatal("top shows no process")
	}
	n.down()
	for _, pid := range pids {
		stat, err := os.ReadFile("/proc/" + pid + "/stat")
		if err == nil && !strings.Contains(string(stat), ") Z ") { // its new parent may be slow
			t.Errorf("process %s of a task is still there: %s", pid, stat)
		}
	}
}

// TestTUNAuto: on a machine without sandboxes the node reports that and still runs
// tasks. If sandboxes are required it does not start.
func TestTUNAuto(t *testing.T) {
	t.Parallel()
	lab.Program(t, "curl")
	hosts, addrs := oneMachine(t)
	archive := saveImage(t, "team/app:1", runtime.GOARCH)
	for i, missing := range []string{"tun", "userns"} {
		t.Run(missing, func(t *testing.T) {
			n := newNode(t, hosts[i], "n1", addrs[i])
			r := n.runBroken(missing, "up", "--advertise-addr", n.addr, "--tun", "require")
			why := map[string]string{"tun": "/dev/net/tun", "userns": "max_user_namespaces"}[missing]
			expectError(t, r, 1, "--tun require", why)
			r = n.runBroken(missing, "up", "--advertise-addr", n.addr, "--proxy", "1080")
			if r.code != 0 || !strings.Contains(r.stderr, "no namespaces") || !strings.Contains(r.stderr, why) {
				t.Fatalf("up: %+v", r)
			}
			defer n.must("down")
			if out := n.must("status"); !strings.Contains(out, why) {
				t.Errorf("status does not say how tasks live:\n%s", out)
			}
			n.must("network", "create", "-d", "overlay", "--attachable", "net")
			n.serve("web", "--network", "net", "--replicas", "2", "ovnd/whoami")
			eventually.NoError(n.t, "the service answers", func() error {
				if r := n.curl("socks5h://"+proxyAt, "http://web/"); line(r.stdout, "service") != "web" {
					return fmt.Errorf("%+v", r)
				}
				return nil
			})
			// Container images do not need a TUN device.
			n.must("image", "load", "-i", archive)
			r = n.run("service", "create", "-q", "--name", "app", "--network", "net", "team/app:1")
			if missing == "userns" {
				expectError(t, r, 1, "container images", why)
				expectError(t, n.run("run", "--network", "net", "--", "true"), 125, "no sandboxes", why, "ovnd proxy", "ovnd expose")
			} else if r.code != 0 {
				t.Errorf("a container without TUN: %+v", r)
			}
		})
	}
}

// TestProxyAddressReturns: killed commands release their addresses, so that an unused
// network can be removed.
func TestProxyAddressReturns(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	n := singleNode(t)
	n.must("network", "create", "-d", "overlay", "--attachable", "net")
	s := n.attend(n.command(context.Background(), "expose", "--network", "net", "lab:80", "9"))
	s.waitOutput("leads to")
	if r := n.run("network", "rm", "net"); r.code == 0 {
		t.Fatal("a network in use was removed")
	}
	_ = s.process.Signal(syscall.SIGKILL)
	n.waitSucceeds("network", "rm", "net")
}
