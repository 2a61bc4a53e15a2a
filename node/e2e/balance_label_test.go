package e2e

import (
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/client"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestBalanceLabel runs on an encrypted network, whose nodes have eight workers each.
func TestBalanceLabel(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	m := newNode(t, hosts[0], "n1", addrs[0]).up("--workers", "8")
	w := newNode(t, hosts[1], "n2", addrs[1]).up(append(m.joinArgs(), "--workers", "8")...)
	outside := newNode(t, hosts[2], "outside", addrs[2])
	m.must("network", "create", "--attachable", "--opt", "encrypted", "--subnet", "10.61.0.0/24", "net")
	m.wantResult(m.run("service", "create", "--label", "ovnd.balance=near", "ovnd/whoami"), 1, "want local, client or round-robin")
	whoami(m, "web", 4, "--network", "net", "-p", "8080:80", "-p", "7000:7/udp", "--update-order", "start-first", "--update-parallelism", "0", "--update-monitor", "1s")
	task, stranger := w.startAgent("--network", "net"), startHostAgent(outside)
	task.waitFetch("http://web/", 4)
	// slots waits until so many tasks share a client's requests, and returns their slots.
	slots := func(client *sandbox, host string, count int) (list []string) {
		t.Helper()
		eventually.NoError(m.t, fmt.Sprint(count, " tasks answer at ", host), func() error {
			var got fetched
			if client.mustAsk(&got, "fetch", "http://"+host+"/", "16", "1"); got.Failed > 0 || len(got.Who) != count {
				return fmt.Errorf("%+v", got)
			}
			for _, name := range slices.Sorted(maps.Keys(got.Who)) {
				list = append(list, name[:len("web.1")])
			}
			return nil
		})
		return list
	}
	same := func(what string, got, want []string) {
		t.Helper()
		if !slices.Equal(got, want) {
			t.Errorf("%s: %v answer, want %v", what, got, want)
		}
	}
	same("a slot's name", slots(task, "web.3", 1), []string{"web.3"})

	m.must("service", "update", "-d", "--label-add", "ovnd.balance=local", "web")
	local := strings.Fields(m.must("service", "ps", "--filter", "node=n2", "--format", "{{.Name}}", "web"))
	same("local, by the VIP", slots(task, "web", len(local)), local)
	same("local, by the port", slots(stranger, w.addr+":8080", len(local)), local)
	outside.waitURL(w.addr+":8080", "client: +"+outside.addr)
	outside.wantResult(outside.program(nil, "bash", "-c", "exec 3<>/dev/udp/"+w.addr+"/7000; echo >&3; head -n 1 <&3"), 0, "client="+outside.addr)

	m.must("service", "update", "-d", "--label-add", "ovnd.balance=client", "web")
	ofTask, ofStranger := slots(task, "web", 1), slots(stranger, m.addr+":8080", 1)
	same("client, at the other node", slots(stranger, w.addr+":8080", 1), ofStranger)
	m.must("service", "update", "-q", "--force", "--label-add", "ovnd.vip=proxy", "web")
	same("client, with new tasks and by the proxy", slots(task, "web", 1), ofTask)
	outside.start("up", "--foreground", "--join", m.must("invite", "create", "-q", "laptop", "--network", "net"))
	outside.waitReady()
	slots(outside.startAgent("--network", "net"), "web", 1)
	m.runSubtests(subtest{"forms of ports", testPortForms}, subtest{"one address twice", testSimultaneousAddress})
}

func testPortForms(t *testing.T, m *node) {
	m.serve("bound", "--constraint", "node.hostname==n1", "-p", "127.0.0.1:9000:80", "-p", "mode=host,published=9001-9002,target=79-80", "ovnd/whoami")
	m.waitURL("127.0.0.1:9000", "service: +bound")
	m.waitURL(m.addr+":9002", "service: +bound")
	if r := m.program(nil, "curl", "-s", "--noproxy", "*", m.addr+":9000"); r.code == 0 {
		t.Errorf("a port for loopback answers at %s", m.addr)
	}
}

func testSimultaneousAddress(t *testing.T, m *node) {
	ctx, api := buildClient(t, m)
	var accepted atomic.Int32
	var all sync.WaitGroup
	for range 8 {
		all.Go(func() {
			if _, err := api.ServiceCreate(ctx, client.ServiceCreateOptions{Spec: swarm.ServiceSpec{TaskTemplate: swarm.TaskSpec{
				ContainerSpec: &swarm.ContainerSpec{Image: "ovnd/whoami"},
				Networks:      []swarm.NetworkAttachmentConfig{{Target: "net", DriverOpts: map[string]string{model.OptionFixedAddr: "10.61.0.200"}}},
			}}}); err == nil {
				accepted.Add(1)
			}
		})
	}
	if all.Wait(); accepted.Load() != 1 {
		t.Errorf("%d services got the address", accepted.Load())
	}
}

// TestSmallSidecar: with the memory that a node takes of 128 MiB, a sidecar holds 1,000 connections on any machine.
func TestSmallSidecar(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	m := newNode(t, hosts[0], "n1", addrs[0]).up()
	m.must("network", "create", "--attachable", "net")
	m.must("service", "create", "-d", "--sidecar", "--name", "app", "--network", "net", "-p", "7000:7")
	serveHTTP(t, hosts[1], ":3000", http.NotFoundHandler())
	guest, member := []string{"--join", m.must("invite", "create", "-q", "pods", "--network", "net", "--service", "app")}, m.joinArgs()
	for i, join := range [][]string{guest, guest, member, member} {
		pod := newNode(t, hosts[1], fmt.Sprint("pod", i), addrs[1])
		pod.env = []string{"GOMEMLIMIT=96MiB", "GOMAXPROCS=" + []string{"2", "64"}[i%2]}
		pod.start(append([]string{"up", "--foreground", "--ephemeral", "--service", "app=3000"}, join...)...)
		pod.waitReady()
		m.waitURL(m.addr+":7000", "not found")
		m.wantResult(m.program(nil, "bash", "-ec", `ulimit -n 2048; for _ in {1..1000}; do
			exec {c}<>/dev/tcp/`+m.addr+`/7000; printf 'GET / HTTP/1.1\r\nHost: a\r\n\r\n' >&$c; read -r <&$c; done`), 0)
		_ = syscall.Kill(pod.process.Pid(), syscall.SIGTERM)
		<-pod.process.Done()
	}
	crowded := newNode(t, hosts[2], "crowded", addrs[2])
	crowded.env = []string{"GOMEMLIMIT=96MiB"}
	crowded.up("--workers", "16")
	crowded.wantResult(crowded.run("status", "--wait=2s"), 1, "not ready .*fewer workers")
}
