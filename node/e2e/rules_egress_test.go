package e2e

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// An outsideHost is a machine with a name server for *.test, a TLS server on port 443 and an agent. All names have
// its address.
type outsideHost struct {
	addr string

	mu   sync.Mutex
	seen []string // the names in questions and ClientHellos
}

func startOutsideHost(t *testing.T, host *lab.Host, addr string) *outsideHost {
	t.Helper()
	o := &outsideHost{addr: addr}
	cert, key := selfSigned(t, addr)
	pair, err := tls.X509KeyPair([]byte(cert), []byte(key))
	if err != nil {
		t.Fatal(err)
	}
	var udp net.PacketConn
	var secure net.Listener
	err = host.Do(func() (err error) {
		if udp, err = net.ListenPacket("udp", hostPort(addr, 53)); err == nil {
			secure, err = tls.Listen("tcp", hostPort(addr, 443), &tls.Config{GetCertificate: func(h *tls.ClientHelloInfo) (*tls.Certificate, error) {
				o.note(h.ServerName)
				return &pair, nil
			}})
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { udp.Close(); secure.Close() })
	go serve(secure, func(c net.Conn) { _ = c.(*tls.Conn).Handshake() })
	go func() { _ = dns.ActivateAndServe(nil, udp, o) }()
	hostAgent(newNode(t, host, "internet", addr)).waitOutput("agent ready")
	return o
}

func (o *outsideHost) ServeDNS(w dns.ResponseWriter, query *dns.Msg) {
	reply, q := new(dns.Msg).SetReply(query), query.Question[0]
	reply.RecursionAvailable = true
	o.note(strings.TrimSuffix(q.Name, "."))
	if q.Qtype == dns.TypeA {
		reply.Answer = []dns.RR{
			&dns.CNAME{Hdr: dns.RR_Header{Name: q.Name, Rrtype: dns.TypeCNAME, Class: dns.ClassINET}, Target: "edge.cdn.test."},
			&dns.A{Hdr: dns.RR_Header{Name: "edge.cdn.test.", Rrtype: dns.TypeA, Class: dns.ClassINET}, A: net.ParseIP(o.addr)},
		}
	}
	_ = w.WriteMsg(reply)
}

func (o *outsideHost) note(name string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.seen = append(o.seen, name)
}

func (o *outsideHost) hasSeen(part string) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.ContainsFunc(o.seen, func(name string) bool { return strings.Contains(name, part) })
}

// greetTLS is an agent's handshake with port 443 of a host, for a name.
func greetTLS(host, name string) error {
	c, err := tls.DialWithDialer(&net.Dialer{Timeout: dialPatience}, "tcp", withPort(host, 443), &tls.Config{ServerName: name, InsecureSkipVerify: true}) //nolint:gosec // the test's own server
	if err == nil {
		_ = c.Close()
	}
	return err
}

// agentIn starts an agent in a task.
func (n *node) agentIn(task string) *sandbox {
	n.t.Helper()
	s := n.attend(n.command(context.Background(), "exec", "-i", "-e", agentEnv+"=1", task, testProgram(n.t)))
	s.waitOutput("agent ready")
	return s
}

// askOnce runs one command of an agent in a task, and ends the agent, so that the next one gets its ports.
func (n *node) askOnce(task string, command ...string) {
	n.t.Helper()
	agent := n.agentIn(task)
	agent.mustAsk(nil, command...)
	agent.stdin.Close()
	if err := agent.process.Wait(); err != nil {
		n.t.Fatal(err)
	}
}

// fails checks that a command of an agent fails with a text.
func (s *sandbox) fails(text string, command ...string) {
	s.node.t.Helper()
	if err := s.ask(nil, command...); err == nil || !strings.Contains(err.Error(), text) {
		s.node.t.Errorf("%q: got %v, want %q", command, err, text)
	}
}

// TestAllowedHosts takes a service on a worker from the flow log's suggestion to an enforced list.
func TestAllowedHosts(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	m := newNode(t, hosts[0], "n1", addrs[0]).up()
	w := newNode(t, hosts[1], "n2", addrs[1]).up(m.joinArgs()...)
	outside := startOutsideHost(t, hosts[2], addrs[2])
	m.serve("api", "--dns", outside.addr, "--constraint", "node.hostname==n2", "host", "sleep", "1000")
	task, api := m.must("service", "ps", "-q", "api"), w.agentIn("api.1")

	api.mustAsk(nil, "open", "echo.test.")
	api.mustAsk(nil, "exchange")
	api.mustAsk(nil, "lookup", "a.test.")
	api.mustAsk(nil, "lookup", "only.test.")
	api.mustAsk(nil, "tls", outside.addr, "a.test")
	m.waitMentions(`ovnd.egress: "a.test, echo.test:7001, only.test"`, "flows", "--suggest", "--to", "api")
	m.waitPrints("a.test 443 ok\necho.test 7001 ok\nonly.test - ok", "flows", "--format", "{{.To}} {{.PortText}} {{.Verdict}}")

	m.must("service", "update", "-d", "--label-add", "ovnd.egress=a.test,*.wild.test:7001", "--label-add", "ovnd.audit=true", "api")
	m.waitPrints("echo.test\nonly.test", "flows", "--denied", "--format", "{{.To}}")
	w.waitChecks("api echo.test:7001", `warn +rules .*audit`, `ok +port`)
	api.mustAsk(nil, "exchange")
	api.mustAsk(nil, "tls", "a.test.", "vault.test")
	m.waitPrints("ok (would be denied) [vault.test]", "flows", "--denied", "--to", "vault.test", "--format", "{{.VerdictText}} {{.Missing}}")

	m.must("service", "update", "-d", "--label-rm", "ovnd.audit", "api")
	eventually.NoError(m.t, "the list ends the open connection", func() error {
		if api.ask(nil, "exchange") == nil {
			return errors.New("it is open")
		}
		return nil
	})
	api.mustAsk(nil, "tls", "a.test.", "a.test")
	api.fails("reset", "tls", "a.test.", "neighbour.test")
	api.fails("no such host", "lookup", "secret.test.")
	api.fails("refused", "dial", "a.test.:7001")
	api.mustAsk(nil, "dial", "x.y.wild.test.:7001")
	if outside.hasSeen("neighbour") || outside.hasSeen("secret") {
		t.Error("an unlisted name has left")
	}
	for _, row := range []string{"neighbour.test 443 denied", "secret.test - denied", "a.test 7001 denied"} {
		m.waitMentions(row, "flows", "--denied", "--format", "{{.To}} {{.PortText}} {{.Verdict}}")
	}
	m.waitChecks("api secret.test:22", `fail +rules`, `'ovnd.egress=a.test,\*.wild.test:7001,secret.test:22' api`)
	m.waitChecks("api probe.test:22", `fail +rules`)
	m.waitPrints("denied (check)", "flows", "--to", "probe.test", "--format", "{{.VerdictText}}")
	m.waitChecks("api a.test:7000", `fail +rules .*ovnd.egress`)
	m.mustPrint("a.test, *.wild.test:7001", "service", "inspect", "--pretty", "api")

	m.must("service", "update", "-d", "--label-add", "ovnd.egress=*:7000", "api")
	eventually.NoError(m.t, "public hosts are open", func() error { return api.ask(nil, "dial", "public.test.:7000") })
	api.fails("refused", "dial", "public.test.:7001")

	m.mustPrint("reaches all hosts", "service", "update", "-d", "--label-rm", "ovnd.egress", "api")
	eventually.NoError(m.t, "all hosts are open", func() error { return api.ask(nil, "dial", "secret.test.:7000") })
	if now := m.must("service", "ps", "-q", "api"); now != task {
		t.Errorf("the task %s was replaced: %s", task, now)
	}
	for want, args := range map[string]string{
		"want a port": "--label ovnd.egress=a.test:http host true", "one label": "--label ovnd.egress.443=a.test host true",
		"machine's network": "--label ovnd.egress= --network host host true", "deploy.labels": "--container-label ovnd.egress= host true",
		"sidecar": "--label ovnd.egress= --sidecar",
	} {
		m.refuses(want, strings.Fields("service create -d --name bad "+args)...)
	}
}

func TestAllowedHostsOfCommands(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	n, outside := newNode(t, hosts[0], "n1", addrs[0]).up(), startOutsideHost(t, hosts[1], addrs[1])
	script := fmt.Sprintf("tls %s a.test\nudp %[1]s 1 10\n", outside.addr)
	run := func(egress, script string) result {
		return n.runWith(strings.NewReader(script), "run", "--egress", egress, "--env", agentEnv+"=1", testProgram(t))
	}
	list := fmt.Sprintf("%s,%[1]s:7000/udp,a.test", outside.addr)
	if r := run("audit", script); !strings.HasSuffix(strings.TrimSpace(r.stderr), "--egress '"+list+"'") {
		t.Errorf("the audit: %+v", r)
	}
	if r := run(list, script); r.stderr != "" || strings.Count(r.stdout, `"Err":""`) != 2 {
		t.Errorf("with its list: %+v", r)
	}
	r := run("", script[:strings.Index(script, "udp")]+"lookup secret.test.\nlookup secret.test.\nfile "+filepath.Join(n.stateDir, "id")+"\n")
	if strings.Contains(r.stdout, `"Err":""`) || strings.Count(r.stderr, "denied secret.test") != 1 || !strings.Contains(r.stderr, `add "`+outside.addr+`"`) {
		t.Errorf("with an empty list: %+v", r)
	}
	n.must("network", "create", "--attachable", "net")
	n.must("run", "--network", "net", n.exe, "status")
	n.must("run", "--egress", "audit", n.exe, "status")
	if r := n.run("run", "--egress", "*", n.exe, "status"); r.code == 0 {
		t.Errorf("the command reaches the node: %+v", r)
	}
	viaProxy := fmt.Sprintf(`exec 3<>/dev/tcp/%s/7001 && echo 'CONNECT a.test:443 HTTP/1.1' >&3 && read -r <&3`, outside.addr)
	n.mustPrint("uses the proxy "+outside.addr, "run", "--egress", "audit", lab.Program(t, "bash"), "-c", viaProxy)
	testSocketsAreHidden(t, n)
	n.refuses("not a URL", "run", "--egress", "https://a.test", "true")

	n.must("image", "load", "-i", saveImage(t, "team/app:1", runtime.GOARCH))
	n.refuses("no network of its own", "container", "create", "--label", "ovnd.egress=", "--network", "host", "team/app:1")
	n.runIdle("box", "--label", "ovnd.egress=a.test", "--dns", outside.addr)
	n.waitChecks("box a.test:443", `ok +port`)
	n.waitChecks("box "+outside.addr+":7000", `fail +rules`)
	n.runIdle("trial", "--label", "ovnd.egress=", "--label", "ovnd.audit=true", "--dns", outside.addr)
	n.waitChecks("trial a.test:443", `warn +rules .*audit`, `ok +port`)
	n.waitMentions("443 [a.test]", "flows", "--denied", "--from", "container:trial", "--format", "{{.Port}} {{.Missing}}")

	n.must(strings.Fields("service create -d --name seed --restart-condition none --label ovnd.egress= host bash -c </dev/tcp/" + outside.addr + "/7000")...)
	n.waitMentions("its label ovnd.egress has denied "+outside.addr+":7000", "service", "ps", "--no-trunc", "seed")
}

// testSocketsAreHidden gives the machine another /run, with a daemon's socket, that of an SSH agent, and a file.
func testSocketsAreHidden(t *testing.T, n *node) {
	run := filepath.Join(n.home(), "run")
	if err := os.MkdirAll(filepath.Join(run, "daemon"), 0o777); err != nil {
		t.Fatal(err)
	}
	writeFile(t, filepath.Join(run, "daemon", "settings"))
	for _, name := range []string{"socket", "agent"} {
		if err := unix.Mknod(filepath.Join(run, "daemon", name), unix.S_IFSOCK|0o666, 0); err != nil {
			t.Fatal(err)
		}
	}
	const script = `mount --bind "$1" /run && for option in --network=net --egress=audit --egress=git.test --egress=git.test:22; do
		"$0" run $option sh -c 'cd /run/daemon && test -f settings && echo $(for f in ./*; do test -S $f && echo $f; done)'; done`
	r := n.program(nil, "env", "OVND_STATE_DIR="+n.stateDir, "SSH_AUTH_SOCK=/run/daemon/agent", lab.Program(t, "unshare"), "-Umc", "--keep-caps", "sh", "-c", script, n.exe, run)
	if want := "./agent ./socket\n./agent ./socket\n\n./agent"; strings.TrimSpace(r.stdout) != want {
		t.Errorf("the sockets below /run without a list, with an audit, with a list, and with port 22: %+v", r)
	}
}

func TestAllowedHostsOfTests(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	n, bash := newNode(t, hosts[0], "t", ""), lab.Program(t, "bash")
	n.env = []string{"TMPDIR=" + n.home(), "XDG_CACHE_HOME="}
	startOutsideHost(t, hosts[1], addrs[1])
	dial := func(port int) string { return fmt.Sprintf("exec 3<>/dev/tcp/%s/%d", addrs[1], port) }
	file := fmt.Sprintf("services: {api: {image: host, command: [%s, -c, '(%s) && touch %s/out; touch %[3]s/tried; exec sleep 600']}}", bash, dial(7001), n.home())
	if err := os.WriteFile(filepath.Join(n.home(), "compose.yml"), []byte(file), 0o644); err != nil {
		t.Fatal(err)
	}
	script := "until rm tried 2>/dev/null; do sleep 0.05; done; " + dial(443) + " && rm out"
	n.wantTest(n.run("test", "-c", "compose.yml", "--egress", "audit", "--", bash, "-c", script), 0, fmt.Sprintf("--egress '%s,%[1]s:7001'", addrs[1]))
	n.wantTest(n.run("test", "-c", "compose.yml", "--egress", addrs[1], "--", bash, "-c", script), 1, `^api +\S+ +7001 +denied`, `:7001 for service api: .* --egress`)
}

// A task's lookups outlast upgrades, also from the previous release, and a later list applies to the running task.
func TestAllowedHostsThroughUpgrade(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	program := newestRelease(t)
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	m := newNode(t, hosts[0], "n1", addrs[0]).up().tolerateAbsence()
	w := newNode(t, hosts[1], "old", addrs[1]).upInBackground(program, m.joinArgs()...)
	outside := startOutsideHost(t, hosts[2], addrs[2])
	m.serve("api", "--dns", outside.addr, "--constraint", "node.hostname==old", "host", "sleep", "1000")
	task := m.must("service", "ps", "-q", "api")
	w.askOnce("api.1", "tls", "a.test.", "a.test")
	w.upgrade()
	m.must("service", "update", "-d", "--label-add", "ovnd.egress=a.test", "--label-add", "ovnd.audit=true", "api")
	w.waitChecks("api.1 a.test:7000", `warn +rules`)
	w.askOnce("api.1", "tls", outside.addr, "a.test")

	m.must("service", "update", "-d", "--label-rm", "ovnd.egress", "--label-rm", "ovnd.audit", "api")
	w.waitChecks("api.1 a.test:7000", `ok +name[^\n]*\nok +port`)
	w.askOnce("api.1", "lookup", "b.test.")
	w.upgrade()
	m.must("service", "update", "-d", "--label-add", "ovnd.egress=b.test", "api")
	w.waitChecks("api.1 "+outside.addr+":7000", `fail +rules`)
	w.askOnce("api.1", "tls", outside.addr, "b.test")
	if now := m.must("service", "ps", "-q", "api"); now != task {
		t.Errorf("the task %s was replaced: %s", task, now)
	}
}
