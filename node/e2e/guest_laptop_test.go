package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/gocmd"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// A laptop runs the daemon of macOS and Windows, as a guest of one manager.
type laptop struct {
	*node
	manager *node
	// ovnd and user are the programs ovnd and testdata/userprogram for the laptop's system.
	ovnd, user string
	// launch returns a command of the laptop's user.
	launch func(program string, args ...string) *exec.Cmd
	// boot runs `ovnd up`, and returns when the daemon answers.
	boot func(args ...string)
}

const laptopPage = "from the laptop"

// TestGuestDaemon runs the daemon of macOS and Windows on Linux.
func TestGuestDaemon(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	l := newLaptop(t, ovndPath)
	l.runOnLinux(ovndPath)
	l.scenario(t)
	run := subtests(t, l.node, l.manager)
	run("a manager's program replaces the service", l.replaceOnManager)
	run("run is killed", l.runIsKilled)
	run("no manager", l.noManager)
}

// runOnLinux makes the laptop use a Linux program, which behaves as on macOS and Windows.
func (l *laptop) runOnLinux(ovnd string) {
	l.env = []string{"OVND_GUEST_ONLY=1"}
	l.exe, l.ovnd = ovnd, ovnd
	l.user = filepath.Join(l.t.TempDir(), "userprogram")
	gocmd.Run(l.t, nil, "build", "-ldflags", "-s -w", "-o", l.user, "./testdata/userprogram")
	l.launch = func(program string, args ...string) *exec.Cmd {
		n := *l.node
		n.exe = program
		return n.command(context.Background(), args...)
	}
	l.boot = func(args ...string) {
		l.start(append([]string{"up", "--foreground"}, args...)...)
		l.waitReady()
	}
}

func (l *laptop) replaceOnManager(t *testing.T) {
	const page = "from the manager"
	m := l.manager
	m.attend(exec.Command(l.user, "serve", "127.0.0.1:3000", page)).waitOutput("serving")
	s := m.attend(m.command(context.Background(), "expose", "--replace", "web:80", "3000"))
	s.waitOutput("Ctrl-C")
	l.waitPublished(page)
	m.expectInStatus("web 80/tcp")
	terminateAll(t, s)
	l.waitPublished("task: web.1")
}

func (l *laptop) noManager(*testing.T) {
	l.boot("--ephemeral", "--join", l.manager.must("invite", "create", "-q", "job", "--network", "staging"))
	l.manager.kill()
	eventually.NoError(l.t, "the status says that no manager answers", func() error {
		s, err := l.tryStatus()
		if err == nil && (s.State != "pending" || len(s.Warnings) != 1 || s.Warnings[0].Code != types.WarnNoManager) {
			err = fmt.Errorf("state %s, warnings %+v", s.State, s.Warnings)
		}
		return err
	})
	l.down()
}

// newLaptop starts a manager with the given program, and the service web on the network staging,
// which is not attachable.
func newLaptop(t *testing.T, managerProgram string) *laptop {
	t.Helper()
	lab.Program(t, "curl")
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	for _, h := range hosts {
		h.Up("lo")
	}
	m := newNode(t, hosts[0], "server", addrs[0])
	m.exe = managerProgram
	m.up()
	m.must("network", "create", "-d", "overlay", "--subnet", "10.10.0.0/24", "staging")
	m.serve("web", "--network", "staging", "-p", "8080:80", "--env", "COLOUR=blue", "ovnd/whoami")
	return &laptop{node: newNode(t, hosts[1], "laptop", addrs[1]), manager: m}
}

func (l *laptop) scenario(t *testing.T) {
	run := subtests(t, l.node, l.manager)
	token := l.manager.must("invite", "create", "-q", "carol", "--network", "staging", "--replace", "web", "--uses", "1")
	l.fails("invitation", "up")
	l.boot("--join", token, "--hostname", "carol", "--proxy", "1080", "--dns", "127.0.0.1:5300")
	run("status", l.status)
	run("names", l.names)
	run("proxy", l.proxy)
	run("forward", l.forward)
	program := l.attend(l.launch(l.user, "serve", "127.0.0.1:3000", laptopPage))
	program.waitOutput("serving")
	run("expose", l.expose)
	run("replace", l.replace)
	run("restart", l.restart)
	run("end", l.end)
}

// call runs a program of the laptop's user.
func (l *laptop) call(stdin, program string, args ...string) result {
	l.t.Helper()
	cmd := l.launch(program, args...)
	cmd.Stdin = strings.NewReader(stdin)
	if filepath.Ext(l.ovnd) == ".exe" { // not on Linux, where the delay could cut the output off
		cmd.WaitDelay = time.Second // under Wine the daemon keeps the pipes of `up`
	}
	watchdog := time.AfterFunc(patience, func() { _ = cmd.Process.Kill() })
	defer watchdog.Stop()
	return l.resultOf(cmd)
}

// prints runs a program, which has to succeed and print want.
func (l *laptop) prints(want, program string, args ...string) string {
	l.t.Helper()
	r := l.call("", program, args...)
	if r.code != 0 || !strings.Contains(r.stdout, want) {
		l.t.Fatalf("%s %s: %+v, want %q", filepath.Base(program), args, r, want)
	}
	return r.stdout
}

// fails runs ovnd, which has to fail and say want.
func (l *laptop) fails(want string, args ...string) {
	l.t.Helper()
	if r := l.call("", l.ovnd, args...); r.code == 0 || !strings.Contains(r.stderr, want) {
		l.t.Errorf("ovnd %s: %+v, want a failure and %q", args, r, want)
	}
}

// session starts ovnd, and waits until it has opened its sessions.
func (l *laptop) session(args ...string) *sandbox {
	l.t.Helper()
	s := l.attend(l.launch(l.ovnd, args...))
	s.waitOutput("Ctrl-C")
	return s
}

func (l *laptop) state() (s types.Status) {
	l.t.Helper()
	r := l.call("", l.ovnd, "status", "--format", "json")
	if err := json.Unmarshal([]byte(r.stdout), &s); err != nil || s.Guest == nil {
		l.t.Fatalf("status: %+v: %v", r, err)
	}
	return s
}

func (l *laptop) status(t *testing.T) {
	s := l.state()
	if s.Role != "guest" || s.State != "active" || s.Hostname != "carol" || s.Guest.Invitation != "carol" || len(s.Warnings) > 0 {
		t.Errorf("status: %+v, %+v", s, s.Guest)
	}
	if got := s.Guest.Services; len(got) != 1 || got[0].Name != "web" || fmt.Sprint(got[0].Ports) != "[80/tcp]" {
		t.Errorf("services: %+v, want web with 80/tcp", got)
	}
	l.fails("ssh://", "service", "ls")
}

func (l *laptop) names(t *testing.T) {
	text := strings.Repeat("over the overlay\n", 20000)
	if r := l.call(text, l.ovnd, "nc", "web", "7"); r.code != 0 || !strings.HasSuffix(r.stdout, text) {
		t.Errorf("nc: exit %d, %d of %d bytes came back; %s", r.code, len(r.stdout), len(text), r.stderr)
	}
	l.fails("connection refused", "nc", "web", "81")
	l.fails("invitation carol is for staging", "nc", "--network", "prod", "web", "80")
	l.prints("web.1", l.ovnd, "ping", "web")
	l.prints(" to the manager", l.ovnd, "ping", "web")
	l.prints("[10.10.0.", l.user, "lookup", "127.0.0.1:5300", "web.staging.")
}

func (l *laptop) proxy(t *testing.T) {
	l.prints("task: web.1", l.ovnd, "run", "--", l.user, "get", "http://web/")
	own := l.state().Proxies[0]
	l.prints(`"web":true`, l.user, "get", "http://127.0.0.1:1080/proxy.pac")
	if r := l.program(nil, "curl", "-fsS", "--noproxy", "*", own.PAC); !strings.Contains(r.stdout, `["10.10.0.0","255.255.255.0"]`) {
		t.Errorf("PAC file at %s: %+v", own.PAC, r)
	}
	withPassword := l.proxyURL()
	for url, want := range map[string]string{
		"http://tasks.web/": "200", "http://web:81/": "connection refused", "http://127.0.0.1:1080/": "403", "http://nowhere.invalid/": "no such name",
		"http://" + l.manager.addr + ":8080/": "task: web.1", // outside of the networks
	} {
		if r := l.curl(withPassword, url, "-w", "%{http_code}"); !strings.Contains(r.stdout, want) {
			t.Errorf("%s: %+v, want %q", url, r, want)
		}
	}
	socks := strings.Replace(withPassword, "http:", "socks5h:", 1)
	if r := l.curl(socks, "http://web:81/"); !strings.Contains(r.stderr, "(5)") {
		t.Errorf("SOCKS5 to a closed port: %+v, want reply 5", r)
	}
}

// proxyURL returns the URL of the daemon's proxy, with its password.
func (l *laptop) proxyURL() string {
	l.t.Helper()
	_, rest, _ := strings.Cut(l.prints("HTTP_PROXY", l.ovnd, "env", "--shell", "sh"), "HTTP_PROXY='")
	url, _, _ := strings.Cut(rest, "'")
	return url
}

func (l *laptop) forward(*testing.T) {
	s := l.session("forward", "9000", "web:80", "9007", "web:7/udp", "9001", "web:81")
	defer s.process.Kill()
	l.prints("task: web.1", l.user, "get", "http://127.0.0.1:9000/")
	l.prints("a datagram", l.user, "udp", "127.0.0.1:9007", "a datagram")
	l.call("", l.user, "get", "http://127.0.0.1:9001/")
	s.waitOutput("connection refused")
}

// expose reaches the laptop's program from the swarm's task, and by UDP from the laptop's other address.
func (l *laptop) expose(*testing.T) {
	l.fails("web", "expose", "web:80", "3000")
	stream := l.session("expose", "api:80", "3000")
	defer stream.process.Kill()
	container := l.manager.must("ps", "-q")
	l.manager.waitMentions(laptopPage, "exec", container, "curl", "-sS", "--noproxy", "*", "--max-time", "5", "http://api/")
	datagrams := l.session("expose", "dns:53/udp", "3000")
	defer datagrams.process.Kill()
	forward := l.session("forward", "9053", "dns:53/udp")
	defer forward.process.Kill()
	l.prints(laptopPage, l.user, "udp", "127.0.0.1:9053", "question")

	absent := l.session("expose", "absent:80", "3999")
	l.fails("connection refused", "nc", "absent", "80")
	absent.process.Kill()
	if drops := l.state().Guest.Link.Drops; drops["stack_forward_failed"] != 1 {
		l.t.Errorf("after one client of a program that does not run, the drops are %v", drops)
	}
}

func (l *laptop) replace(*testing.T) {
	s := l.session("expose", "--replace", "web:80", "3000")
	l.waitPublished(laptopPage)
	s.process.Kill()
	l.waitPublished("task: web.1")
}

// runIsKilled: the server ends with `run`, though that has started only its shell.
func (l *laptop) runIsKilled(*testing.T) {
	l.boot("--ephemeral", "--join", l.manager.must("invite", "create", "-q", "dave", "--network", "staging", "--replace", "web"))
	s := l.attend(l.launch(l.ovnd, "run", "--replace", "web", "--", "sh", "-c", `"$0" serve 127.0.0.1:3001 page; true`, l.user))
	s.waitOutput("serving")
	s.process.Kill()
	eventually.NoError(l.t, "the server has ended", func() error {
		if r := l.program(nil, "curl", "-sS", "--noproxy", "*", "http://127.0.0.1:3001/"); r.code == 0 {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
	l.down()
}

// waitPublished waits until the published port of web answers with text.
func (l *laptop) waitPublished(text string) {
	l.t.Helper()
	eventually.NoError(l.t, "the published port says "+text, func() error {
		r := l.program(nil, "curl", "-sS", "--noproxy", "*", "--max-time", "5", "http://"+l.manager.addr+":8080/")
		if !strings.Contains(r.stdout, text) {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
}

// restart checks that identity and password outlive the daemon. The invitation has only one use.
func (l *laptop) restart(t *testing.T) {
	withPassword := l.proxyURL()
	l.prints("stopped", l.ovnd, "down")
	l.fails("ovnd up", "nc", "web", "80")
	l.startProxyLater(t)
	if r := l.curl(withPassword, "http://web/"); line(r.stdout, "task") == "" {
		t.Errorf("with the last run's password: %+v", r)
	}
}

func (l *laptop) startProxyLater(t *testing.T) {
	l.boot("--proxy", "")
	l.fails("no proxy", "env")
	for range 2 { // the running guest starts it, and then has it
		if r := l.call("", l.ovnd, "up", "--proxy", "1080"); r.code != 0 || strings.Contains(r.stderr, "Ignored") {
			t.Errorf("up --proxy of a running guest: %+v", r)
		}
	}
}

// end checks that the user learns why access has ended.
func (l *laptop) end(t *testing.T) {
	forward := l.session("forward", "9000", "web:80")
	l.manager.must("invite", "rm", "carol")
	if err := forward.process.Wait(); err == nil || !strings.Contains(forward.out.String(), "removed") {
		t.Errorf("forward ended with %v: %s", err, forward.out.String())
	}
	s := l.state()
	if s.State != "error" || len(s.Warnings) != 1 || s.Warnings[0].Code != types.WarnAccessEnded || !strings.Contains(s.Warnings[0].Cause, "removed") {
		t.Errorf("state %s, warnings %+v", s.State, s.Warnings)
	}
	l.prints("", l.ovnd, "swarm", "leave")
	eventually.NoError(l.t, "the daemon has stopped", func() error {
		if r := l.call("", l.ovnd, "nc", "web", "80"); !strings.Contains(r.stderr, "No guest is running") {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
	l.prints("", l.ovnd, "down")
	l.fails("invitation", "up")
}
