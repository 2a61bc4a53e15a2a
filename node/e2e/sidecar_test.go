package e2e

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// startApp starts a server on the node's machine that does not know about any network,
// as the machine's root or as the node's user. Its echo server uses the next port.
func startApp(n *node, port string, root bool) *lab.Process {
	n.t.Helper()
	number, err := strconv.Atoi(port)
	if err != nil {
		n.t.Fatal(err)
	}
	cmd := exec.Command(ovndPath)
	cmd.Args = []string{"ovnd-whoami", "-port", port, "-echo", strconv.Itoa(number + 1)}
	if !root {
		ordinaryUser(cmd)
	}
	return n.host.Start(cmd)
}

// upAsRoot is up as root of the node's machine, who may add devices to it.
func (n *node) upAsRoot(args ...string) *node {
	n.t.Helper()
	cmd := n.command(n.t.Context(), append([]string{"up", "--foreground", "--hostname", n.name, "--advertise-addr", n.addr}, args...)...)
	cmd.SysProcAttr = nil
	n.process = n.host.Start(cmd)
	n.waitReady()
	return n
}

// sidecars are a manager with a proxy, and two workers beside which an application runs.
type sidecars struct {
	m, byPort, byDevice *node
	atPort, atDevice    *lab.Process // the applications
}

// TestSidecar: applications that run next to their nodes are the tasks of a service.
// One is behind a device in its own namespace, and one at a port of its machine's
// 127.0.0.1. Missing applications get no traffic.
func TestSidecar(t *testing.T) {
	needsOrdinaryUser(t, "one of its nodes must not be allowed to add devices")
	t.Parallel()
	lab.Program(t, "curl")
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	m := newNode(t, hosts[0], "n1", addrs[0]).up("--proxy", "127.0.0.1")
	s := &sidecars{
		m:        m,
		byPort:   newNode(t, hosts[1], "n2", addrs[1]).up(m.joinArgs("--service", "app=8081")...),
		byDevice: newNode(t, hosts[2], "n3", addrs[2]).upAsRoot(m.joinArgs("--service", "app")...),
	}
	m.must("network", "create", "-d", "overlay", "--attachable", "net")
	run := subtests(t, m, s.byPort, s.byDevice)
	run("no service", s.noService)
	run("wrong options", s.wrongOptions)
	run("no applications", s.noApplications)
	run("traffic", s.traffic)
	run("applications end", s.applicationsEnd)
	run("device", s.device)
	run("health check", func(t *testing.T) {
		m.must("service", "rm", "app")
		ownHealth(t, m, s.byPort)
	})
	run("a node without the option", s.stray)
}

// answeredBy waits until these applications answer in turn.
func (s *sidecars) answeredBy(want ...string) {
	s.m.t.Helper()
	eventually.NoError(s.m.t, fmt.Sprintf("app is answered by %v", want), func() error {
		got := map[string]int{}
		for range 2 * len(want) {
			r := s.m.curl("socks5h://"+proxyAt, "http://app/")
			server := line(r.stdout, "server")
			if strings.HasPrefix(server, "10.") {
				server = "device"
			}
			if client := line(r.stdout, "client"); strings.HasPrefix(client, "127.") {
				s.m.t.Fatalf("%s takes its client for %s", server, client)
			}
			got[server]++
		}
		for _, w := range want {
			if got[w] != 2 {
				return fmt.Errorf("answered: %v", got)
			}
		}
		return nil
	})
}

func (s *sidecars) noService(t *testing.T) {
	if out := s.byPort.must("status"); !strings.Contains(out, "service create --sidecar --name app") {
		t.Errorf("the service is not there, and status says:\n%s", out)
	}
}

func (s *sidecars) wrongOptions(t *testing.T) {
	expectError(t, s.m.run("service", "create", "--sidecar", "--network", "net"), 1, "--name")
	expectError(t, s.m.run("service", "create", "--sidecar", "--name", "app", "--replicas", "2"), 1, "--replicas")
	expectError(t, s.m.run("service", "create", "--sidecar", "--name", "app", "nginx"), 1, "--sidecar", `leave out "nginx"`)
}

func (s *sidecars) noApplications(t *testing.T) {
	s.m.must("service", "create", "-d", "--sidecar", "--name", "app", "--network", "net", "-p", "8080:80")
	eventually.NoError(s.m.t, "both tasks wait for their applications", func() error {
		out := s.m.must("service", "ps", "app", "--format", "{{.Node}} {{.CurrentState}}")
		if strings.Count(out, "Starting") != 2 || strings.Contains(out, "n1") {
			return errors.New(out)
		}
		return nil
	})
	if out := s.byPort.must("status"); !strings.Contains(out, "waiting for the application") {
		t.Errorf("the application is not there, and status says:\n%s", out)
	}
	if r := s.m.curl("http://"+proxyAt, "http://app/", "-w", "%{http_code}"); !strings.HasSuffix(r.stdout, "503") {
		t.Errorf("a service whose applications do not run: %+v", r)
	}
}

func (s *sidecars) traffic(t *testing.T) {
	s.atPort, s.atDevice = startApp(s.byPort, "8081", false), startApp(s.byDevice, "80", true)
	s.answeredBy("127.0.0.1:8081", "device")
	for n, at := range map[*node]string{s.byPort: "127.0.0.1:8081", s.byDevice: "its own device"} {
		if out := n.must("status"); !strings.Contains(out, at+"   takes traffic") {
			t.Errorf("the application has traffic, and status says:\n%s", out)
		}
	}
	for _, n := range []*node{s.m, s.byPort, s.byDevice} {
		eventually.NoError(n.t, "the published port of "+n.name+" answers", func() error {
			if r := s.m.program(nil, "curl", "-sS", "--noproxy", "*", "http://"+n.addr+":8080/"); line(r.stdout, "server") == "" {
				return fmt.Errorf("%+v", r)
			}
			return nil
		})
	}
}

func (s *sidecars) applicationsEnd(_ *testing.T) {
	s.atPort.Kill()
	s.answeredBy("device")
	s.atPort = startApp(s.byPort, "8081", false)
	s.answeredBy("127.0.0.1:8081", "device")
	s.atDevice.Kill()
	s.answeredBy("127.0.0.1:8081")
}

// device: only the node that may add a device has one, until it stops.
func (s *sidecars) device(t *testing.T) {
	if names := interfaceNames(t, s.byDevice.host); !slices.Contains(names, "ovnd0") {
		t.Errorf("the third machine has the devices %v, none of the node's", names)
	}
	if names := interfaceNames(t, s.byPort.host); slices.Contains(names, "ovnd0") {
		t.Errorf("the second machine has the devices %v", names)
	}
	s.byDevice.down()
	if names := interfaceNames(t, s.byDevice.host); slices.Contains(names, "ovnd0") {
		t.Errorf("after the node's end its machine has the devices %v", names)
	}
}

// stray: a node that was not configured for an application does not become its sidecar.
func (s *sidecars) stray(_ *testing.T) {
	s.atPort.Kill()
	s.m.must("service", "create", "-d", "--name", "stray", "--network", "net", "--env", "PORT=80", "ovnd/sidecar")
	s.m.waitMentions(`ovnd up --service stray`, "service", "ps", "--no-trunc", "stray")
}

// ownHealth: a service's own health check runs on the node's machine. While it fails
// the application gets no traffic, although its port answers.
func ownHealth(t *testing.T, m, beside *node) {
	t.Helper()
	refused := func() error {
		if r := m.curl("http://"+proxyAt, "http://app/", "-w", "%{http_code}"); !strings.HasSuffix(r.stdout, "502") && !strings.HasSuffix(r.stdout, "503") {
			return fmt.Errorf("%+v", r)
		}
		return nil
	}
	eventually.NoError(m.t, "the service before it is gone", refused)
	ready := filepath.Join(filepath.Dir(beside.stateDir), "ready")
	m.must("service", "create", "-d", "--sidecar", "--name", "app", "--network", "net", "-p", "8080:80",
		"--health-cmd", "test -e "+ready, "--health-interval", "100ms", "--health-retries", "1000")
	m.waitMentions("Starting", "service", "ps", "app")
	if err := refused(); err != nil {
		t.Errorf("an application that its service's check does not find healthy: %v", err)
	}
	if err := os.WriteFile(ready, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	eventually.NoError(m.t, "the healthy application answers", func() error {
		if r := m.curl("http://"+proxyAt, "http://app/"); line(r.stdout, "server") != "127.0.0.1:8081" {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
	m.must("service", "rm", "app")
}

func interfaceNames(t *testing.T, h *lab.Host) []string {
	t.Helper()
	var names []string
	err := h.Do(func() error {
		list, err := net.Interfaces()
		for _, i := range list {
			names = append(names, i.Name)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return names
}

// TestTwoSidecarsOnOneNode: one node is the sidecar for applications of two services,
// with and without the right to add devices. Each can be reached by its own name, and
// the second does not take the first one's device.
func TestTwoSidecarsOnOneNode(t *testing.T) {
	tier.CI(t)
	needsOrdinaryUser(t, "one of its nodes must not be allowed to add devices")
	t.Parallel()
	lab.Program(t, "curl")
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	m := newNode(t, hosts[0], "n1", addrs[0]).up("--proxy", "127.0.0.1", "--proxy-network", "front,back")
	join := m.joinArgs()
	m.must("network", "create", "-d", "overlay", "--attachable", "front")
	m.must("network", "create", "-d", "overlay", "--attachable", "back")
	m.must("service", "create", "-d", "--sidecar", "--name", "web", "--network", "front", "-p", "8080:80")
	m.must("service", "create", "-d", "--sidecar", "--name", "api", "--network", "back", "-p", "8081:3000")

	byPort := newNode(t, hosts[1], "n2", addrs[1]).up(slices.Concat([]string{"--service", "web=8000", "--service", "api=8002"}, join)...)
	byDevice := newNode(t, hosts[2], "n3", addrs[2]).upAsRoot(slices.Concat([]string{"--service", "web", "--service", "api"}, join)...)
	for _, port := range []string{"8000", "8002"} {
		startApp(byPort, port, false)
	}
	for _, port := range []string{"80", "3000"} {
		startApp(byDevice, port, true)
	}
	for name, ports := range map[string][2]string{"web": {"8000", "80"}, "api": {"8002", "3000"}} {
		url := "http://web/"
		if name == "api" {
			url = "http://api:3000/"
		}
		eventually.NoError(m.t, name+" is answered by both nodes' applications", func() error {
			got := map[string]bool{}
			for range 4 {
				server := line(m.curl("socks5h://"+proxyAt, url).stdout, "server")
				if _, port, err := net.SplitHostPort(server); err == nil {
					got[port] = true
				}
			}
			if len(got) != 2 || !got[ports[0]] || !got[ports[1]] {
				return fmt.Errorf("answered by the ports %v, want %v", got, ports)
			}
			return nil
		})
	}
	names := interfaceNames(t, hosts[2])
	if !slices.Contains(names, "ovnd0") {
		t.Errorf("the third machine has the devices %v: want one of the node's", names)
	}
	// Both use the same ports of the machine. A port that is used twice is an error.
	expectError(t, m.run("up", "--service", "web=80", "--service", "web=81"), 1, "--service", "web", "twice")
}
