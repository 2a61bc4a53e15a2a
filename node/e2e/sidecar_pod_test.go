package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestPod follows a sidecar through its life, as a guest, as a member, and as the small program, whose daemon is also
// that of macOS and Windows.
func TestPod(t *testing.T) {
	tier.CI(t)
	needsOrdinaryUser(t, "its nodes must not be allowed to add devices")
	t.Parallel()
	for _, kind := range []string{"guest", "member", "small"} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			p := startPod(t, kind)
			p.checkStart()
			if kind != "member" {
				p.checkManagerAway()
				p.checkNewInvitation()
				p.checkLateInvitation()
			}
			p.checkStop()
		})
	}
}

// A pod is a sidecar with its application and its manager.
type pod struct {
	*node
	m         *node
	kind      string
	tokenFile string
	warm      atomic.Bool // the application's state
}

func startPod(t *testing.T, kind string) *pod {
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	p := &pod{node: newNode(t, hosts[1], "pod", addrs[1]), m: newNode(t, hosts[0], "n1", addrs[0]).up(), kind: kind}
	p.tokenFile = filepath.Join(filepath.Dir(p.stateDir), "token")
	p.m.must("network", "create", "--attachable", "net")
	p.m.serve("db", "--network", "net", "--constraint", "node.hostname==n1", "ovnd/whoami")
	if kind == "member" {
		p.setToken(p.m.token("worker"))
	} else {
		p.invite("old")
	}
	var ln net.Listener
	if err := p.host.Do(func() (err error) { ln, err = net.Listen("tcp", "127.0.0.1:3000"); return err }); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ln.Close() })
	go http.Serve(ln, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if !p.warm.Load() {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}))
	p.env = []string{"OVND_FORWARD=db:7007 8080 db:80,7008 db:7", "OVND_JOIN_TOKEN_FILE=" + p.tokenFile, "OVND_JOIN_ADDR=" + p.m.addr}
	if kind == "member" {
		p.env = append(p.env, "OVND_FORWARD_NETWORK=net")
	}
	if kind == "small" {
		p.exe = smallProgram(t)
	}
	p.start("up", "--foreground", "--ephemeral", "--hostname", p.name, "--service", "shop=3000",
		"--service-check", "/healthz", "--probes", ":9323", "--all-users", "--drain-timeout", "30s", "--stop-delay", "3s", "--log-format", "json")
	return p
}

func (p *pod) invite(name string) {
	p.setToken(p.m.must("invite", "create", "-q", name, "--network", "net", "--service", "shop"))
}

func (p *pod) setToken(token string) {
	if err := os.WriteFile(p.tokenFile, []byte(token), 0o644); err != nil {
		p.t.Fatal(err)
	}
}

func dialTCPFrom(n *node, addr string) (c net.Conn, err error) {
	err = n.host.Do(func() (err error) { c, err = net.Dial("tcp", addr); return err })
	return c, err
}

// waitAnswer waits until a GET from a node's machine has a status, and a text in its body.
func waitAnswer(from *node, url string, status int, text string) {
	from.t.Helper()
	eventually.NoError(from.t, fmt.Sprint(url, " answers ", status, " ", text), func() error { return askOnce(from, url, status, text) })
}

func askOnce(from *node, url string, status int, text string) error {
	client := http.Client{Timeout: 5 * time.Second, Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext:       func(_ context.Context, _, addr string) (net.Conn, error) { return dialTCPFrom(from, addr) },
	}}
	r, err := client.Get(url)
	if err != nil {
		return err
	}
	defer r.Body.Close()
	if body, _ := io.ReadAll(r.Body); r.StatusCode != status || !strings.Contains(string(body), text) {
		return fmt.Errorf("%s: %.300s", r.Status, body)
	}
	return nil
}

// waitProbe asks from another machine, as the kubelet does. The command `health` has to agree.
func (p *pod) waitProbe(path string, status int, text string) {
	p.t.Helper()
	waitAnswer(p.m, "http://"+p.addr+":9323"+path, status, text)
	if flag, ok := map[string]string{"/startupz": "--started", "/readyz": "--live=false", "/livez": "--live"}[path]; ok {
		if r := p.run("health", flag); (r.code == 0) != (status == http.StatusOK) || !strings.Contains(r.stderr, text) {
			p.t.Errorf("%s answers %d %s, but the command: %+v", path, status, text, r)
		}
	}
}

func (p *pod) checkStart() {
	p.waitProbe("/startupz", 503, "no instance of service shop")
	p.waitProbe("/readyz", 503, "no instance of service shop")
	p.waitProbe("/livez", 200, "")
	p.m.must("service", "create", "-d", "--sidecar", "--name", "shop", "--network", "net", "-p", "8000:80")
	p.waitProbe("/startupz", 200, "")
	p.waitProbe("/readyz", 503, "fails its check")
	for _, series := range []string{"ovnd_healthy 0", "ovnd_ready 0", `ovnd_sidecar_instance{service="shop"} 1`, `ovnd_forward_open{target="db:80"} 1`} {
		p.waitProbe("/metrics", 200, series)
	}
	p.warm.Store(true)
	p.waitProbe("/readyz", 200, "")
	waitAnswer(p.m, "http://"+p.m.addr+":8000/", 200, "")
	waitAnswer(p.node, "http://127.0.0.1:8080/", 200, "task: db")
	p.waitProbe("/ovnd/status", 404, "")
	p.waitProbe("/metrics", 200, "ovnd_healthy 1")
}

func (p *pod) checkManagerAway() {
	p.m.down()
	p.waitMentions("not connected", "status")
	p.waitProbe("/readyz", 200, "")
	p.waitProbe("/livez", 200, "")
	p.m.up()
	waitAnswer(p.m, "http://"+p.m.addr+":8000/", 200, "")
	waitAnswer(p.node, "http://127.0.0.1:8080/", 200, "task: db")
}

// checkNewInvitation rotates the invitation as the manual says, beside a client.
func (p *pod) checkNewInvitation() {
	ctx, stop := context.WithCancel(p.t.Context())
	var asking sync.WaitGroup
	defer asking.Wait()
	defer stop()
	for from, url := range map[*node]string{p.m: "http://" + p.m.addr + ":8000/", p.node: "http://127.0.0.1:8080/"} {
		asking.Go(func() {
			for backoff.Sleep(ctx, 20*time.Millisecond) {
				if err := askOnce(from, url, 200, ""); err != nil {
					p.t.Errorf("a request to %s is lost: %v", url, err)
					return
				}
			}
		})
	}
	p.invite("new")
	eventually.True(p.t, "the old guest has left", func() bool { return p.m.must("guest", "ls", "--format", "{{.Invitation}}") == "new" })
	p.m.must("invite", "rm", "old")
}

// checkLateInvitation removes the invitation before the file has the next one.
func (p *pod) checkLateInvitation() {
	p.m.must("invite", "rm", "new")
	p.waitLog("waiting for a new invitation")
	p.waitProbe("/readyz", 503, "")
	p.waitProbe("/livez", 200, "")
	token := p.m.must("invite", "create", "-q", "late", "--network", "net", "--service", "shop")
	p.setToken(token[:len(token)/2])
	p.waitMentions("the guest watches that file", "status")
	p.setToken(token)
	p.waitProbe("/readyz", 200, "")
	waitAnswer(p.m, "http://"+p.m.addr+":8000/", 200, "")
	waitAnswer(p.node, "http://127.0.0.1:8080/", 200, "task: db")
}

// checkStop: a sidecar drains, and is alive but not ready meanwhile.
func (p *pod) checkStop() {
	p.checkDrain()
	if err := p.process.Wait(); err != nil {
		p.t.Errorf("the exit status: %v", err)
	}
	for line := range strings.Lines(p.said()) {
		if !json.Valid([]byte(line)) {
			p.t.Errorf("the log has a line that is not JSON: %s", line)
		}
	}
}

func (p *pod) checkDrain() {
	conn, err := dialTCPFrom(p.node, "127.0.0.1:7008")
	if err != nil {
		p.t.Fatal(err)
	}
	defer conn.Close()
	echo := func() {
		_ = conn.SetDeadline(time.Now().Add(patience))
		_, _ = io.WriteString(conn, "#")
		for b := []byte{0}; b[0] != '#'; { // a greeting comes first
			if _, err := conn.Read(b); err != nil {
				p.t.Fatalf("a forwarded connection: %v", err)
			}
		}
	}
	echo()
	if err := p.process.Signal(map[bool]syscall.Signal{true: syscall.SIGHUP, false: syscall.SIGTERM}[p.kind == "guest"]); err != nil {
		p.t.Fatal(err)
	}
	p.waitProbe("/readyz", 503, "stopping")
	p.waitProbe("/livez", 200, "")
	if tier.Soaking() {
		time.Sleep(25 * time.Second) // longer than the default, and than a node waits for other tasks
	}
	echo()
}
