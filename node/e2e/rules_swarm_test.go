package e2e

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// A ruleSwarm has three nodes on public addresses, services of all kinds, and a prober in each client.
// The third node has no TUN, and is a sidecar.
type ruleSwarm struct {
	nodes    [3]*node
	m        *node
	random   *rand.Rand
	listener *net.UnixListener
	wire     *wiretap
	cleanup  func(func()) // of the test, not of a subtest

	model    ruleModel
	ways     map[string]string // the label ovnd.vip of each service in a sandbox
	clients  []*ruleClient
	bareAddr string
	targets  map[target]string // with their services
	endTimes []time.Duration   // from a command to the end of the last connection that it forbade
}

// A ruleClient is the test's end of a prober.
type ruleClient struct {
	identity
	name    string
	addrs   []string
	tcpOnly bool // it uses SOCKS
	conn    net.Conn
	reports *json.Decoder
	kept    map[target]bool
}

// Clients other than tasks in sandboxes, by the names of their probers.
var otherClients = map[string]ruleClient{
	"command":   {identity: identity{nodes: true, inCIDR: true}},
	"veth":      {identity: identity{nodes: true, inCIDR: true}},
	"container": {identity: identity{nodes: true}},
	"proxy":     {identity: identity{nodes: true}, tcpOnly: true},
	"bare":      {identity: identity{service: "bare"}, tcpOnly: true},
	"side":      {identity: identity{service: "side", nodes: true}, tcpOnly: true},
}

const ruleMetrics = "127.0.0.1:9323"

func newRuleSwarm(t *testing.T, seed uint64) *ruleSwarm {
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	m := newNode(t, hosts[0], "n1", addrs[0]).up("--proxy", proxyAt, "--metrics", ruleMetrics)
	m.must("swarm", "update", "--dispatcher-heartbeat", "10m") // a worker will be without its manager
	join := m.joinArgs()
	s := &ruleSwarm{m: m, cleanup: t.Cleanup, random: rand.New(rand.NewPCG(seed, 0)), wire: tap(t, "ens3", hosts[:]...), nodes: [3]*node{
		m, newNode(t, hosts[1], "n2", addrs[1]).up(join...),
		newNode(t, hosts[2], "n3", addrs[2]).up(slices.Concat(noTUN, join, []string{"--proxy", proxyAt, "--service", "side=7000"})...),
	}}
	m.must("network", "create", "--attachable", "--subnet", "10.10.0.0/24", "net")
	s.wire.watch(plainCanary, []byte(plainCanary))
	s.wire.watchNetwork(m, "net")
	s.wire.watchNetwork(m, "ingress")
	var err error
	if s.listener, err = net.ListenUnix("unix", &net.UnixAddr{Name: filepath.Join(filepath.Dir(m.stateDir), "probers")}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.listener.Close() })
	s.startServices()
	s.startOtherClients()
	for range 5 + len(otherClients) {
		s.accept()
	}
	s.findTargets(map[string]int{"shop_api": 1, "shop_db": 2, "api": 1, "web": 1, "bare": 1, "side": 1})
	s.bareAddr = s.lookup("tasks.bare", 1)[0]
	return s
}

// prober returns the command line of a prober.
func (s *ruleSwarm) prober(name string) []string {
	return []string{testProgram(s.m.t), "probe", s.listener.Addr().String(), name}
}

func (s *ruleSwarm) startServices() {
	ways := []string{"direct", "proxy", "direct", "proxy"}
	s.random.Shuffle(len(ways), func(i, j int) { ways[i], ways[j] = ways[j], ways[i] })
	proxied := slices.Index(ways, "proxy")
	ways[3], ways[proxied] = ways[proxied], ways[3] // outdatedBalancer needs web's VIP to be proxied
	s.ways = map[string]string{"shop_api": ways[0], "shop_db": ways[1], "api": ways[2], "web": ways[3]}
	s.model = ruleModel{"shop_api": nil, "shop_db": nil, "api": nil, "web": nil, "bare": nil, "side": nil}
	s.deploy(s.model)
	create := func(name string, args ...string) {
		s.m.must(slices.Concat([]string{"service", "create", "-d", "--name", name, "--network", "name=net,alias=" + name + "-only", "--env", agentEnv + "=1"},
			args, []string{"host"}, s.prober(name))...)
	}
	create("api", "--label", "ovnd.vip="+s.ways["api"], "--constraint", "node.hostname==n2", "-p", "8001:7000")
	create("web", "--label", "ovnd.vip="+s.ways["web"], "--constraint", "node.hostname==n1", "-p", "8002:7000", "-p", "mode=host,published=8003,target=7000")
	create("bare", "--constraint", "node.hostname==n3", "--env", "PORT=7000")
	s.m.must("service", "create", "-d", "--sidecar", "--name", "side", "--network", "net", "--env", "PORT=7000")
}

// deploy deploys the stack with the rules of a model.
func (s *ruleSwarm) deploy(model ruleModel) {
	type object = map[string]any
	services := object{}
	for name, mode := range map[string]string{"api": "replicated", "db": "global"} {
		services[name] = object{
			"image": "host", "command": s.prober(modelStack + name), "environment": []string{agentEnv + "=1"}, "networks": []string{"net"},
			"deploy": object{
				"mode": mode, "placement": object{"constraints": []string{"node.hostname!=n3"}},
				"labels": append(model[modelStack+name].labels(), "ovnd.vip="+s.ways[modelStack+name]),
			},
		}
	}
	file, _ := json.Marshal(object{"version": "3.8", "services": services, "networks": object{"net": object{"external": true}}})
	if err := succeeded(s.m.runWith(strings.NewReader(string(file)), "stack", "deploy", "--detach", "-c", "-", "shop")); err != nil {
		s.m.t.Fatal(err)
	}
}

func (s *ruleSwarm) startOtherClients() {
	for n, name := range map[*node]string{s.nodes[0]: "command", s.nodes[2]: "veth"} {
		addr := map[string]string{"command": "10.10.0.200", "veth": "10.10.0.201"}[name]
		n.sandbox([]string{"--network", "net", "--ip", addr, "--env", agentEnv + "=1"}, s.prober(name)...).waitOutput("agent ready")
	}
	for n, name := range map[*node]string{s.nodes[0]: "proxy", s.nodes[2]: "side"} {
		argv := s.prober(name)
		cmd := exec.Command(argv[0], argv[1:]...)
		cmd.Env = append(os.Environ(), agentEnv+"=1", "ALL_PROXY=socks5h://"+proxyAt, "NO_PROXY=", "no_proxy=")
		n.attend(cmd)
	}
	n := s.nodes[1]
	n.env = []string{"AGENT_ARGS=" + strings.Join(s.prober("container")[1:], " ")}
	n.startContainer(byCommand, "--network", "net", "--name", "container")
}

// accept waits for the next prober that starts.
func (s *ruleSwarm) accept() *ruleClient {
	t := s.m.t
	t.Helper()
	_ = s.listener.SetDeadline(time.Now().Add(patience))
	conn, err := s.listener.Accept()
	if err != nil {
		t.Fatalf("after %d probers: %v\n%s", len(s.clients), err, s.tasks())
	}
	s.cleanup(func() { conn.Close() }) // which ends the prober
	var hello report
	reports := json.NewDecoder(conn)
	if err := reports.Decode(&hello); err != nil {
		t.Fatal(err)
	}
	c, ok := otherClients[hello.Addrs[0]]
	if !ok {
		c.service = hello.Addrs[0]
	}
	c.name, c.addrs, c.conn, c.reports, c.kept = hello.Addrs[0], hello.Addrs[1:], conn, reports, make(map[target]bool)
	s.clients = append(s.clients, &c)
	return &c
}

// client returns the first prober with a name.
func (s *ruleSwarm) client(name string) *ruleClient {
	return s.clients[slices.IndexFunc(s.clients, func(c *ruleClient) bool { return c.name == name })]
}

// addrIn returns the prober's address that begins with prefix, or "".
func (c *ruleClient) addrIn(prefix string) string {
	if i := slices.IndexFunc(c.addrs, func(a string) bool { return strings.HasPrefix(a, prefix) }); i >= 0 {
		return c.addrs[i]
	}
	return ""
}

func (c *ruleClient) String() string { return strings.TrimSpace(c.name + " " + c.addrIn("10.10.")) }

// ask fails if the prober has ended, for example because its task was restarted.
func (c *ruleClient) ask(r request) (answer report, err error) {
	if err := errors.Join(json.NewEncoder(c.conn).Encode(r), c.reports.Decode(&answer)); err != nil {
		return answer, fmt.Errorf("prober %s has ended: %w", c, err)
	}
	if answer.Err != "" {
		return answer, fmt.Errorf("prober %s: %s", c, answer.Err)
	}
	return answer, nil
}

func (s *ruleSwarm) mustAsk(c *ruleClient, r request) report {
	s.m.t.Helper()
	answer, err := c.ask(r)
	if err != nil {
		s.m.t.Fatal(err)
	}
	return answer
}

// findTargets adds the name, the VIP and the tasks' addresses of services with so many tasks.
func (s *ruleSwarm) findTargets(tasks map[string]int) {
	if s.targets == nil {
		s.targets = make(map[target]string)
	}
	for service, count := range tasks {
		name := service
		if service == "api" { // shop_api has this name too
			name = "api-only"
		}
		hosts := slices.Concat([]string{name}, s.lookup("tasks."+name, count), s.lookup(name, 1))
		for _, host := range hosts {
			s.targets[target{"tcp", host, proberPorts[0]}] = service
			if s.ways[service] != "" { // without TUN a task has only the ports that it declares
				s.targets[target{"udp", host, proberPorts[0]}] = service
				s.targets[target{"tcp", host, proberPorts[1]}] = service
				s.targets[target{"udp", host, proberPorts[1]}] = service
			}
		}
	}
}

func (s *ruleSwarm) lookup(name string, count int) (addrs []string) {
	s.m.t.Helper()
	eventually.NoError(s.m.t, fmt.Sprintf("%s has %d addresses", name, count), func() error {
		answer, err := s.client("command").ask(request{Lookup: name})
		if addrs = answer.Addrs; len(addrs) != count {
			return fmt.Errorf("%v, %w", addrs, err)
		}
		return nil
	})
	return addrs
}

// probesOf returns a client's row of the matrix.
func (s *ruleSwarm) probesOf(c *ruleClient) (row []probe) {
	for _, to := range slices.SortedFunc(maps.Keys(s.targets), func(a, b target) int { return cmp.Compare(a.String(), b.String()) }) {
		toItself := c.name == "bare" && to.Host == s.bareAddr // the stack of a task without TUN has no loopback
		if !toItself && (to.Proto == "tcp" || !c.tcpOnly) {
			row = append(row, probe{to, s.model.allows(c.identity, s.targets[to], to)})
		}
	}
	return row
}

// tasks lists all tasks that the services ever had.
func (s *ruleSwarm) tasks() string {
	return sortLines(s.m.must(append([]string{"service", "ps", "--no-trunc", "--format", "{{.Name}} {{.ID}} {{.DesiredState}} {{.Error}}"}, slices.Collect(maps.Keys(s.model))...)...))
}
