package e2e

import (
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestOneLogin uses a manager for a task on a worker, on a network that is not attachable.
func TestOneLogin(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	lab.Program(t, "docker")
	hosts, addrs := oneMachine(t)
	m := newNode(t, hosts[0], "n1", addrs[0]).up()
	w := newNode(t, hosts[1], "n2", addrs[1]).up(m.joinArgs()...)
	newNode(t, hosts[2], "n3", addrs[2]).up(m.joinArgs("--no-remote-access")...)
	m.must("network", "create", "closed")
	m.must("service", "create", "--detach", "--name", "private", "--constraint", "node.hostname==n3", "host", "sleep", "1000")
	m.must("service", "create", "--detach", "--name", "talk", "--constraint", "node.hostname==n2", "host", "sh", "-c", "echo hello; exec sleep 1000")
	m.serve("web", "--network", "closed", "--constraint", "node.hostname==n2", "--label", "ovnd.allow.80=nodes", "ovnd/whoami")

	m.waitPrints("hello", "logs", "talk.1")
	c := containerTest{n: m, task: "talk.1"}
	c.expect("hello\n", "", 0, "logs", c.task)
	c.expect("sleep 1000", "", 0, "top", c.task)
	c.expect("", "bad\n", 7, "exec", c.task, "sh", "-c", "echo bad >&2; exit 7")
	c.expect("", "", 0, "exec", "--detach", c.task, "true")
	c.expect("", "it runs on n2", 1, "wait", c.task)
	c.echoes()
	c.terminal()
	w.waitLog("action=exec task=talk.1.")
	m.waitMentions("Running", "service", "ps", "--format", "{{.CurrentState}}", "private")
	m.refuses("it runs on n3, but it was started with --no-remote-access", "exec", "private.1", "true")

	m.waitMentions("web.1", "ping", "web") // before the manager is on its network
	m.captureFour("web.1", func() {
		if r := m.runWith(strings.NewReader("GET / HTTP/1.0\r\n\r\n"), "nc", "--network", "closed", "web", "80"); !strings.Contains(r.stdout, " 200 ") {
			t.Errorf("nc: %+v", r)
		}
	})
	m.refuses("ovnd.allow.7", "nc", "--network", "closed", "web", "7")
	m.waitMentions("web.1", "ping", "--network", "closed", "web")
	w.refuses("not manually attachable", "nc", "--network", "closed", "web", "80")
	w.refuses("No such container", "exec", "private.1", "true")

	top := m.must("top", "--no-stream", "--interval", "100ms")
	if !strings.Contains(top, "talk.1") || !strings.Contains(top, "no figures: it was started with --no-remote-access") {
		t.Errorf("top shows\n%s", top)
	}
}
