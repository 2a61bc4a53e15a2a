package e2e

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// A waySwarm has all ways of TestWays. Its machines share one Ethernet.
//
//	front    the manager, with the clients' sandbox and a forward
//	back     a worker
//	bare     a worker without TUN
//	laptop   a guest with a forward
//	pod1-3   sidecars; the update replaces the first by the other two
//	outside  clients of published ports, and the server of the way out
//	kernel   a server behind a router with DNAT and masquerading, as Docker sets them up
type waySwarm struct {
	t        *testing.T
	net      *internet
	nodes    map[string]*node
	front    *node
	client   *sandbox
	netns    *os.File // of the client
	journal  string
	services []string // without the sidecars
	podToken string
	firstApp *lab.Process
	udpFlows sync.Map // the keys are the addresses of all flows so far
}

var wayProtocols = []string{"tcp", "udp"}

const (
	wayPort, secondWayPort = "7100", "7101"
	// earlyPort opens before a server's UDP ports, whose clients still have to wait.
	earlyPort = "7102/tcp"
	// minOutage is longer than gossip needs to lose one of two nodes.
	minOutage = 13 * time.Second
	// slowStart delays a server's listening, so that traffic gets lost unless the node waits for the port.
	slowStart = startDelayEnv + "=1500ms"
)

func newWaySwarm(t *testing.T) *waySwarm {
	sites := []site{{name: "kernel", lan: "172.30.0", nat: lab.NAT{Forward: []uint16{7100, 7101}, Server: netip.MustParseAddr("172.30.0.2")}}}
	for name := range strings.FieldsSeq("front back bare laptop pod1 pod2 pod3 outside") {
		sites = append(sites, site{name: name})
	}
	s := &waySwarm{t: t, net: newInternet(t, "198.51.100", sites...), nodes: make(map[string]*node), journal: filepath.Join(t.TempDir(), "journal")}
	for _, timeout := range []string{"udp_timeout", "udp_timeout_stream"} {
		s.net.machines["kernel"].router.Sysctl("net.netfilter.nf_conntrack_"+timeout, "180")
	}
	s.startServer("kernel")
	s.startServer("outside")
	s.startNodes()
	s.createServices()
	s.podToken = s.front.must("invite", "create", "-q", "pods", "--network", "plain", "--service", "sidecar-tcp", "--service", "sidecar-udp")
	s.firstApp = s.startPod("pod1")
	s.startClient()
	s.startForwards()
	return s
}

func (s *waySwarm) newNode(name string) *node {
	m := s.net.machines[name]
	s.nodes[name] = newNode(s.t, m.host, name, m.public)
	return s.nodes[name]
}

func (s *waySwarm) startNodes() {
	s.front = s.newNode("front").upInBackground(ovndPath).tolerateAbsence()
	s.front.createPlainAndSealed()
	s.newNode("back").upInBackground(ovndPath, s.front.joinArgs()...)
	s.newNode("bare").upInBackground(ovndPath, s.front.joinArgs(noTUN...)...)
	laptop := s.newNode("laptop")
	laptop.byOwner(ovndPath, "up", "--hostname", "laptop", "--join", s.front.must("invite", "create", "-q", "team", "--network", "plain"))
	s.t.Cleanup(laptop.killByPID)
}

// createServices creates each service once for TCP and once for UDP. Most of the latter have earlyPort too.
func (s *waySwarm) createServices() {
	for _, proto := range wayProtocols {
		port := func(published string) string { return "--publish=" + published + ":" + wayPort + "/" + proto }
		hostMode := "--publish=mode=host,protocol=" + proto + ",published="
		s.createService("near", proto, "front", port("8100"))
		s.createService("far", proto, "back", port("8101"), "--network=sealed")
		s.createService("proxied", proto, "back", port("8102"), "--label=ovnd.vip=proxy")
		s.createService("local", proto, "front", port("8103"), "--label=ovnd.balance=local")
		s.createService("snat", proto, "back", port("8106"), "--label=ovnd.client-address=node")
		s.createService("bare", proto, "bare", port("8104"))
		s.createService("host", proto, "front", hostMode+"8200,target="+wayPort, hostMode+"8201,target="+secondWayPort, "--replicas=1", "--update-order=stop-first")
		s.front.must("service", "create", "-d", "--sidecar", "--name", "sidecar-"+proto, "--network", "plain", port("8105"))
	}
	s.front.must("service", "update", "-d", "--publish-add="+earlyPort, "sidecar-udp")
}

func (s *waySwarm) createService(name, proto, node string, args ...string) {
	name += "-" + proto
	s.services = append(s.services, name)
	command := []string{"host", testProgram(s.t), "ways", wayPort + "/" + proto}
	if strings.HasPrefix(name, "host") {
		command = append(command, secondWayPort+"/"+proto)
	} else if proto == "udp" && name != "near-udp" {
		command, args = slices.Insert(command, 3, earlyPort), append(args, "--publish="+earlyPort)
	}
	s.front.must(slices.Concat([]string{
		"service", "create", "-d", "--name", name, "--network=plain", "--constraint=node.hostname==" + node, "--replicas=2",
		"--update-order=start-first", "--update-parallelism=0", "--update-monitor", brief, "--env", agentEnv + "=1", "--env", journalEnv + "=" + s.journal,
	}, args, command)...)
}

// startServer starts a server that is not a task, on both ports with both protocols.
func (s *waySwarm) startServer(machine string, env ...string) *lab.Process {
	cmd := exec.Command(testProgram(s.t), "ways", earlyPort, wayPort+"/tcp", wayPort+"/udp", secondWayPort+"/tcp", secondWayPort+"/udp")
	cmd.Env = slices.Concat(os.Environ(), env, []string{agentEnv + "=1", journalEnv + "=" + s.journal})
	cmd.Stderr = os.Stderr
	return s.net.machines[machine].host.Start(cmd)
}

// startPod starts a sidecar, and then its application, which it returns.
func (s *waySwarm) startPod(name string, env ...string) *lab.Process {
	pod := s.newNode(name)
	pod.start("up", "--foreground", "--ephemeral", "--hostname", name, "--join", s.podToken, "--service", "sidecar-tcp", "--service", "sidecar-udp")
	pod.waitReady()
	return s.startServer(name, env...)
}

func (s *waySwarm) startClient() {
	s.client = s.front.startAgent("--name", "client", "--network", "plain", "--network", "sealed")
	var err error
	if s.netns, err = os.Open("/proc/" + s.front.must("container", "inspect", "--format", "{{.State.Pid}}", "client") + "/ns/net"); err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { s.netns.Close() })
}

func (s *waySwarm) startForwards() {
	s.client.waitNames("tasks.far-tcp.plain", 2)
	s.client.waitNames("tasks.far-udp.plain", 2)
	s.startForward(s.front)
	s.startForward(s.nodes["laptop"])
}

func (s *waySwarm) startForward(n *node) {
	const local = "127.0.0.1:6100"
	n.attend(n.command(s.t.Context(), "forward", "--network", "plain", local, "far-tcp:"+wayPort, local, "far-udp:"+wayPort+"/udp")).waitOutput("Ctrl-C")
}

// inside runs fn in the network namespace of a machine, or of the sandbox.
func (s *waySwarm) inside(place string, fn func() error) error {
	if m := s.net.machines[place]; m != nil {
		return m.host.Do(fn)
	}
	return inNetns(s.front.host, s.netns, fn)
}

// inNetns runs fn in the network namespace of a sandbox on a host.
func inNetns(host *lab.Host, netns *os.File, fn func() error) error {
	return host.Do(func() error { // which returns to the former namespace
		if err := unix.Setns(int(netns.Fd()), unix.CLONE_NEWNET); err != nil {
			return err
		}
		return fn()
	})
}

// resolve returns the address of a machine's or a service's port. PROTO in a name stands for the protocol.
func (s *waySwarm) resolve(addr, proto string) netip.AddrPort {
	host, port, _ := net.SplitHostPort(strings.ReplaceAll(addr, "PROTO", proto))
	switch m := s.net.machines[host]; {
	case m != nil:
		host = m.public
	case strings.HasPrefix(host, "tasks."):
		host = s.client.waitNames(host, 2)[0]
	case host != "127.0.0.1":
		host = s.client.waitNames(host, 1)[0]
	}
	return netip.MustParseAddrPort(host + ":" + port)
}

// update replaces all tasks and the first pod by servers that start slowly.
func (s *waySwarm) update() {
	for _, name := range s.services {
		s.front.must("service", "update", "-d", "--env-add", slowStart, name)
	}
	s.replacePod()
	s.front.waitPrints(strings.TrimSpace(strings.Repeat("completed\n", len(s.services))),
		append([]string{"service", "inspect", "--format", "{{.UpdateStatus.State}}"}, s.services...)...)
	eventually.NoError(s.t, "the old tasks have ended", func() error {
		states := s.front.must(append([]string{"service", "ps", "--format", "{{.DesiredState}} {{.CurrentState}}"}, s.services...)...)
		if strings.Contains(states, "Shutdown Running") {
			return errors.New(states)
		}
		return nil
	})
}

// replacePod stops the sidecar before its application, as docs/guides/sidecar.md asks.
func (s *waySwarm) replacePod() {
	s.startPod("pod2", slowStart)
	s.startPod("pod3", slowStart)
	s.waitReadyPods(3)
	old := s.nodes["pod1"]
	delete(s.nodes, old.name)
	_ = old.process.Signal(syscall.SIGTERM) // the wait fails if it has no effect
	s.waitReadyPods(2)
	_ = s.firstApp.Signal(syscall.SIGTERM)
	<-s.firstApp.Done()
	<-old.process.Done()
}

func (s *waySwarm) waitReadyPods(n int) {
	for _, proto := range wayProtocols {
		s.client.waitNames("tasks.sidecar-"+proto+".plain", n)
	}
}

// cutLinks silences the machines of the clients, until the nodes have lost each other.
func (s *waySwarm) cutLinks() {
	began := time.Now()
	for _, name := range []string{"front", "outside"} {
		defer s.net.unplug(s.t, name)()
	}
	for _, pair := range [][2]string{{"front", "back"}, {"front", "bare"}, {"back", "front"}, {"bare", "front"}} {
		n, other := s.nodes[pair[0]], s.nodes[pair[1]]
		eventually.NoError(s.t, n.name+" has lost "+other.name, func() error {
			if path := n.pathTo(other); path != "nowhere" {
				return fmt.Errorf("the path is %q", path)
			}
			return nil
		})
	}
	time.Sleep(max(minOutage-time.Since(began), 2*time.Second)) // the outage is the subject, and the nodes have to act on it
	s.t.Logf("the outage took %v", time.Since(began).Round(time.Second))
}

// upgrade upgrades all nodes but the sidecars, which are ephemeral.
func (s *waySwarm) upgrade() {
	// The guest goes before its manager. A restarted manager knows a guest's connections only once that guest is back.
	for _, name := range []string{"back", "bare", "laptop", "front"} {
		s.nodes[name].upgrade()
	}
	s.startForwards()
}

func (s *waySwarm) upgradeFront() {
	s.front.upgrade()
	s.client.waitNames("tasks.far-tcp.plain", 2)
	s.startForward(s.front)
}

// killPods kills the sidecars, and leaves their applications running.
func (s *waySwarm) killPods() {
	for _, name := range []string{"pod2", "pod3"} {
		_ = s.nodes[name].process.Signal(syscall.SIGKILL) // the checks fail if it has no effect
	}
}

// stopClientsNodes stops the guest, and then its manager.
func (s *waySwarm) stopClientsNodes() {
	s.nodes["laptop"].must("down")
	s.front.must("down")
}

// drops returns the dropped packets of all nodes, by node and reason.
func (s *waySwarm) drops() (map[string]int, error) {
	all := make(map[string]int)
	for name, n := range s.nodes {
		status, err := n.tryStatus()
		if err != nil {
			return nil, err
		}
		if status.Guest != nil {
			maps.Copy(status.Drops, status.Guest.Link.Drops)
		}
		for reason, count := range status.Drops {
			all[name+":"+reason] = int(count)
		}
	}
	return all, nil
}

// bottleneck returns the node that a way's flood overloads.
func (s *waySwarm) bottleneck(r wayRoute) *node { return s.nodes[cmp.Or(r.bottleneck, "front")] }
