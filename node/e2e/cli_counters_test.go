package e2e

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// counters returns the counters of a node, like `ovnd top`.
func (n *node) counters() types.Counters {
	n.t.Helper()
	c, err := askNode(n, (*client.Client).Counters)
	if err != nil {
		n.t.Fatal(err)
	}
	return c
}

// TestCounters: both nodes count a service's requests and a connection between two
// commands.
func TestCounters(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := oneMachine(t)
	m := newNode(t, hosts[0], "n1", addrs[0]).up("--metrics", "9323")
	w := newNode(t, hosts[1], "n2", addrs[1]).up(m.joinArgs()...)
	m.must("network", "create", "--attachable", "web_net")
	m.must("service", "create", "--detach", "--replicas", "2", "--name", "web", "--network", "web_net", "ovnd/whoami")
	m.must("service", "create", "--detach", "--name", "edge", "--constraint", "node.role==manager", "-p", "8080:80", "ovnd/whoami")
	here, there := m.startAgent("--network", "web_net", "--name", "here"), w.startAgent("--network", "web_net", "--name", "there")
	here.waitFetch("http://web/", 2)
	here.open(there.addr())
	eventually.NoError(m.t, "the counters show it", func() error { return checkCounters(m.counters(), addrs[1]) })

	if text := m.get("http://127.0.0.1:9323/metrics"); !strings.Contains(text, `ovnd_task_connections{service="",task="here"} 1`) {
		t.Errorf("metrics:\n%s", text)
	}
	checkPublishedCounted(m, addrs[:2])
	eventually.NoError(m.t, "ping shows the way to both tasks", func() error { // on a busy machine an answer may come too late for it
		ways, err := m.try("ping", "web")
		for _, want := range []string{"is service web: ", `(?m)^web\.\d\.\S+ .* this node .*(µs|ms) +1450$`, `(?m)^web\.\d\.\S+ .* n2 127\.0\.0\.3 .* 1450$`} {
			if err == nil && !regexp.MustCompile(want).MatchString(ways) {
				err = fmt.Errorf("no %s in\n%s", want, ways)
			}
		}
		return err
	})
	if r := m.run("ping", "--network", "web_net", "nobody"); r.code != 1 || !strings.Contains(r.stderr, "nobody does not exist on network web_net") {
		t.Errorf("ping nobody: %+v", r)
	}
	far := w.counters()
	i := slices.IndexFunc(far.Tasks, func(t types.TaskCounters) bool { return t.Name == "there" })
	if i < 0 || far.Tasks[i].Connections != 1 || far.Tasks[i].RxBytes == 0 {
		t.Errorf("the other end counts %+v", far.Tasks)
	}
}

// checkPublishedCounted opens a connection to the published port of each node, and expects each one once at the task of m.
func checkPublishedCounted(m *node, addrs []string) {
	for i, addr := range addrs {
		eventually.NoError(m.t, "an answer via "+addr, func() error { _, err := m.tryGet("http://" + addr + ":8080/"); return err })
		var c net.Conn
		if err := m.host.Do(func() (err error) { c, err = net.DialTimeout("tcp", addr+":8080", dialPatience); return err }); err != nil {
			m.t.Fatal(err)
		}
		m.t.Cleanup(func() { c.Close() })
		fmt.Fprint(c, "GET / HTTP/1.1\r\nHost: edge\r\n\r\n")
		if _, err := c.Read(make([]byte, 1)); err != nil {
			m.t.Fatal(err)
		}
		eventually.NoError(m.t, "the task counts the connection via "+addr, func() error {
			tasks := m.counters().Tasks
			if !slices.ContainsFunc(tasks, func(t types.TaskCounters) bool { return t.Service == "edge" && t.Connections == i+1 }) {
				return fmt.Errorf("%+v", tasks)
			}
			return nil
		})
	}
}

// get returns the response to a request from a node's machine.
func (n *node) get(url string) string {
	n.t.Helper()
	text, err := n.tryGet(url)
	if err != nil {
		n.t.Fatal(err)
	}
	return text
}

func (n *node) tryGet(url string) (text string, err error) {
	err = n.host.Do(func() error {
		c, err := net.DialTimeout("tcp", strings.Split(url, "/")[2], dialPatience)
		if err != nil {
			return err
		}
		text, err = get(&http.Client{Timeout: dialPatience, Transport: &http.Transport{
			DisableKeepAlives: true,
			DialContext:       func(context.Context, string, string) (net.Conn, error) { return c, nil },
		}}, url)
		return err
	})
	return text, err
}

func checkCounters(c types.Counters, peer string) error {
	var errs []error
	check := func(ok bool, what string, got any) {
		if !ok {
			errs = append(errs, fmt.Errorf("%s: %+v", what, got))
		}
	}
	for _, n := range c.Networks {
		check(n.Name != "web_net" || n.RxPackets > 0 && n.TxBytes > 0 && n.Wire.TxPackets > 0 && n.Wire.RxBytes > 0, "network", n)
	}
	web, here, other := false, false, false
	for _, s := range c.Services {
		if s.Name == "web" && s.Network == "web_net" {
			web = s.Opened >= 2 && s.RoundTrip > 0 && len(s.Backends) == 2 && s.RxBytes > 0
			check(slices.ContainsFunc(s.Backends, func(b types.BackendCounters) bool { return b.Node == "n2" }), "no backend on n2", s)
		}
	}
	for _, task := range c.Tasks {
		if task.Name == "here" {
			here = task.Connections == 1 && task.TxBytes > 0 && task.Networks[0].Name == "web_net"
		}
	}
	for _, p := range c.Peers {
		other = other || p.IP.String() == peer && p.Hostname == "n2" && p.RoundTrip > 0 && p.TxPackets > 0
	}
	check(web, "services", c.Services)
	check(here, "tasks", c.Tasks)
	check(other, "peers", c.Peers)
	return errors.Join(errs...)
}
