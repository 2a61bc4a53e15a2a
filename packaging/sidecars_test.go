package packaging

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// A swarm has its nodes in containers on a Docker network, each with the default seccomp
// profile and no capabilities.
type swarm struct {
	t       *testing.T
	image   string
	name    string // of the engine's network, and of the volume of the manager's sockets
	manager string // its container
	token   string
}

func newSwarm(t *testing.T) *swarm {
	t.Helper()
	s := &swarm{t: t, image: image(t), name: fmt.Sprintf("ovnd-test-%s-%d", strings.ToLower(t.Name()), os.Getpid())}
	docker(t, "network", "create", s.name)
	t.Cleanup(func() { docker(t, "network", "rm", s.name) })
	docker(t, "volume", "create", s.name)
	t.Cleanup(func() { docker(t, "volume", "rm", "-f", s.name) })
	s.manager = s.node("manager", []string{"--network-alias", "manager", "-v", s.name + ":/var/lib/ovnd", "-e", "OVND_STATE_DIR=/var/lib/ovnd"})
	s.token = s.ovnd("swarm", "join-token", "-q", "worker")
	s.ovnd("network", "create", "-d", "overlay", "--attachable", "app")
	s.ovnd("service", "create", "-d", "--sidecar", "--name", "web", "--network", "app", "-p", "8080:80")
	return s
}

// node starts a node, waits until it is ready, and returns its container's ID.
func (s *swarm) node(hostname string, options []string, args ...string) string {
	s.t.Helper()
	run := []string{
		"--network", s.name, "--hostname", hostname, "--cap-drop", "ALL", "--security-opt", "no-new-privileges",
		"--read-only", "--tmpfs", "/tmp", "-e", "OVND_STATE_DIR=/tmp/ovnd",
	}
	id := start(s.t, slices.Concat(run, options, []string{s.image}, args)...)
	docker(s.t, "exec", id, "ovnd", "status", waits)
	return id
}

// member starts an ephemeral node, which leaves the swarm with its container.
func (s *swarm) member(hostname string, options []string, args ...string) string {
	s.t.Helper()
	return s.node(hostname, append(slices.Clip(options), "-e", "OVND_JOIN_TOKEN="+s.token), slices.Concat([]string{"up", "--foreground", "--ephemeral", "manager:2377"}, args)...)
}

// ovnd runs a command on the manager.
func (s *swarm) ovnd(args ...string) string {
	s.t.Helper()
	return docker(s.t, append([]string{"exec", s.manager, "ovnd"}, args...)...)
}

// beside returns the options for a container in another's network namespace.
func beside(id string) []string { return []string{"--network", "container:" + id} }

// An ordinary nginx and an ordinary client each have a node as sidecar, and the client
// reaches nginx by its service's name: first without privileges, then with sidecars that
// may add a device.
func TestSidecarsInContainers(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	s, apps := newSwarm(t), programs(t)
	unprivileged := s.member("web1", nil, "--service", "web")
	start(t, append(beside(unprivileged), apps)...)
	fromItsContainer := "nginx on web1, asked from " + docker(t, "inspect", "-f", "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}", unprivileged)
	client := s.member("client", nil, "--proxy", "127.0.0.1:1080", "--proxy-network", "app")
	byProxy := []string{"-u", "65532:65532", "-e", "ALL_PROXY=socks5h://127.0.0.1:1080", apps, "curl", "-sS", "-m", "5", "http://web/"}
	asks(t, append(beside(client), byProxy...), fromItsContainer)

	tun := []string{"-u", "0:0", "--cap-add", "NET_ADMIN", "--device", "/dev/net/tun"}
	privileged := s.member("web2", tun, "--service", "web")
	start(t, append(beside(privileged), apps)...)
	// It tries again if a busy manager does not answer in time.
	attached := start(t, slices.Concat(tun, []string{
		"--restart", "on-failure", "-v", s.name + ":/var/lib/ovnd", s.image, "attach", "--network", "app", "--name", "visitor",
	})...)
	transparently := append(beside(attached), apps, "curl", "-sS", "-m", "5", "http://web/")
	asks(t, transparently, "nginx on web2, asked from 10.")
	asks(t, transparently, fromItsContainer)
	asks(t, append(beside(client), byProxy...), "nginx on web2, asked from 10.")

	// A sidecar with a device beside a mere client: it resolves the networks' names without
	// a proxy, and still the engine's.
	s.ovnd("service", "create", "-d", "--sidecar", "--name", "visitor", "--network", "app")
	visitor := s.member("visitor", append(tun, "--read-only=false"), "--service", "visitor")
	asks(t, append(beside(visitor), apps, "curl", "-sS", "-m", "5", "http://web/"), "nginx on web2, asked from 10.")
	asks(t, append(beside(visitor), apps, "curl", "-sS", "-m", "5", "http://tasks.web./"), "nginx on web")
	knock := append([]string{"run", "--rm"}, append(beside(visitor), apps, "curl", "-sS", "-m", "60", "telnet://manager:2378")...)
	out, _ := exec.Command("docker", knock...).CombinedOutput() // it fails in any case
	if !strings.Contains(string(out), "curl: (7)") {            // could not connect: the name was found
		t.Errorf("a name of the engine's: %s", out)
	}

	// A killed node cannot leave: the managers notice.
	docker(t, "rm", "-f", attached)
	heir := start(t, slices.Concat(tun, []string{
		"-v", s.name + ":/var/lib/ovnd", "--entrypoint", "/usr/bin/ovnd-whoami", s.image, "-port", "8000",
	})...)
	s.givesBack(heir, "web2", privileged, "KILL")
	if nodes := s.ovnd("node", "ls", "--format", "{{.Hostname}}"); strings.Contains(nodes, "web2") {
		t.Errorf("the killed node is still one of %q", nodes)
	}
	asks(t, append(beside(client), byProxy...), "nginx on web1")
	s.givesBack(heir, "web1", unprivileged, "TERM")
}

// givesBack ends a node with a signal and waits until another container, the heir, can get
// the address of its task.
func (s *swarm) givesBack(heir, hostname, container, signal string) {
	s.t.Helper()
	ip := s.addressOf(hostname)
	began := time.Now()
	docker(s.t, "kill", "-s", signal, container)
	eventually.True(s.t, "somebody else gets the address of "+hostname+"'s task", func() bool {
		out, err := exec.Command("docker", "exec", heir, "ovnd", "attach", "--network", "name=app,ip="+ip, "--", "/usr/bin/ovnd", "version").CombinedOutput()
		return err == nil && strings.Contains(string(out), ip+"/24 on app")
	})
	s.t.Logf("the address of %s's task was free %v after SIG%s", hostname, time.Since(began), signal)
}

// asks runs a container repeatedly until it prints want.
func asks(t *testing.T, args []string, want string) {
	t.Helper()
	var last string
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("want %q, answered last: %s", want, last)
		}
	})
	eventually.True(t, want, func() bool {
		out, err := exec.Command("docker", append([]string{"run", "--rm"}, args...)...).CombinedOutput()
		last = string(out)
		return err == nil && strings.Contains(last, want)
	})
}

// addressOf returns the address of the service's task on a node.
func (s *swarm) addressOf(node string) string {
	s.t.Helper()
	id := s.ovnd("service", "ps", "-q", "--filter", "node="+node, "--filter", "desired-state=running", "web")
	out := s.ovnd("inspect", "--type", "task", "-f", "{{range .NetworksAttachments}}{{if eq .Network.Spec.Name \"app\"}}{{index .Addresses 0}}{{end}}{{end}}", id)
	ip, _, ok := strings.Cut(out, "/")
	if !ok {
		s.t.Fatalf("task %s of %s has the addresses %q", id, node, out)
	}
	return ip
}
