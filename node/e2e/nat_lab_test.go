package e2e

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// A site is a machine on the internet, or behind a router there.
type site struct {
	name string
	lan  string // the first three bytes of the private network; empty: a public machine
	nat  lab.NAT
	ipv6 bool // the machine also has a line with IPv6, without NAT
}

// An internet has a machine for each site, by its name.
type internet struct {
	lab      *lab.Lab
	core     *lab.Host // has the bridge br0
	machines map[string]*machine
}

type machine struct {
	host   *lab.Host
	router *lab.Host // nil: a public machine
	public string    // its address, or that of its router
	line   string    // its port of the bridge
}

// newInternet connects sites. prefix has the first three bytes of public addresses: the last is 1
// for the first site, and so on. A machine's interface is eth0; a router's are lan and wan.
func newInternet(t *testing.T, prefix string, sites ...site) *internet {
	t.Helper()
	l := lab.New(t)
	core := l.Host("internet")
	net := &internet{lab: l, core: core, machines: make(map[string]*machine)}
	lines := make([]string, 0, len(sites))
	for i, s := range sites {
		m := &machine{host: l.Host(s.name), public: fmt.Sprintf("%s.%d", prefix, i+1)}
		outer := lab.End{Host: m.host, Name: "eth0", Addrs: []string{m.public + "/24"}}
		if s.lan != "" {
			m.router = l.Host(s.name + "'s router")
			l.Veth(1500, lab.End{Host: m.host, Name: "eth0", Addrs: []string{s.lan + ".2/24"}},
				lab.End{Host: m.router, Name: "lan", Addrs: []string{s.lan + ".1/24"}})
			m.host.Route("0.0.0.0/0", "eth0", netip.MustParseAddr(s.lan+".1"))
			outer.Host, outer.Name = m.router, "wan"
		}
		m.line = fmt.Sprintf("line%d", i+1)
		l.Veth(1500, outer, lab.End{Host: core, Name: m.line})
		lines = append(lines, m.line)
		if s.lan != "" {
			s.nat.WAN = "wan"
			m.router.NAT(s.nat)
		}
		if s.ipv6 {
			line := fmt.Sprintf("six%d", i+1)
			l.Veth(1500, lab.End{Host: m.host, Name: "eth6", Addrs: []string{fmt.Sprintf("2001:db8::%d/64", i+1)}}, lab.End{Host: core, Name: line})
			lines = append(lines, line)
		}
		net.machines[s.name] = m
	}
	core.Bridge("br0", lines...)
	return net
}

// unplug makes a machine's line lose all packets, without a change that the machine could notice.
func (i *internet) unplug(t *testing.T, name string) (plugIn func()) {
	t.Helper()
	nl := i.core.Netlink()
	line, lineErr := nl.LinkByName(i.machines[name].line)
	bridge, bridgeErr := nl.LinkByName("br0")
	if err := errors.Join(lineErr, bridgeErr); err != nil {
		t.Fatal(err)
	}
	attach := func(index int) {
		if err := nl.LinkSetMasterByIndex(line, index); err != nil {
			t.Fatal(err)
		}
	}
	attach(0)
	return func() { attach(bridge.Attrs().Index) }
}

// blackhole makes all IPv4 packets from and to a machine vanish. Their receivers drop them, and ARP goes on, so that no
// sender gets an error. With unplug, a sender soon gets EHOSTUNREACH.
func (i *internet) blackhole(t *testing.T, name string) (end func()) {
	t.Helper()
	everywhere := func(input string, args ...string) {
		for _, m := range i.machines {
			cmp.Or(m.router, m.host).Nft(t, input, args...)
		}
	}
	table := "blackhole_" + name
	everywhere(fmt.Sprintf(`table ip %s { chain in {
		type filter hook prerouting priority raw
		iifname { "eth0", "wan" } ip saddr %[2]s drop
		iifname { "eth0", "wan" } ip daddr %[2]s drop
	}; }`, table, i.machines[name].public), "-f", "-")
	return func() { everywhere("", "delete", "table", "ip", table) }
}

// first starts the swarm's first node, on a public machine, and creates the networks plain and sealed.
func (i *internet) first(t *testing.T, name string, args ...string) *node {
	t.Helper()
	m := newNode(t, i.machines[name].host, name, i.machines[name].public).up(args...)
	m.createPlainAndSealed()
	return m
}

// createPlainAndSealed creates the networks plain and sealed, with 10.10.0.0/16 and 10.20.0.0/16.
func (n *node) createPlainAndSealed() {
	n.t.Helper()
	n.must("network", "create", "--attachable", "--subnet", "10.10.0.0/16", "plain")
	n.must("network", "create", "--attachable", "--subnet", "10.20.0.0/16", "--opt", "encrypted", "sealed")
}

// join starts workers at once, as users do: without an address.
func (i *internet) join(t *testing.T, m *node, names ...string) []*node {
	t.Helper()
	return i.joinAt(t, m, m.addr, names...)
}

// joinAt is join, by another address of the manager.
func (i *internet) joinAt(t *testing.T, m *node, addr string, names ...string) []*node {
	t.Helper()
	token := m.token("worker")
	nodes := make([]*node, 0, len(names))
	for _, name := range names {
		n := newNode(t, i.machines[name].host, name, "")
		n.start("up", "--foreground", "--hostname", name, "--join", token, hostPort(addr, 2377))
		nodes = append(nodes, n)
	}
	for _, n := range nodes {
		n.waitReady()
	}
	return nodes
}

// pathTo returns the path to another node in status.
func (n *node) pathTo(other *node) string {
	n.t.Helper()
	id := other.status().NodeID
	for _, p := range n.status().Peers {
		if p.NodeID == id {
			return p.Path
		}
	}
	return "nowhere"
}

// waitPath waits until packets to another node take a path.
func (n *node) waitPath(other *node, want string) {
	n.t.Helper()
	eventually.NoError(n.t, "packets from "+n.name+" to "+other.name+" go "+want, func() error {
		if got := n.pathTo(other); got != want {
			return fmt.Errorf("they go %q", got)
		}
		return nil
	})
}

// addrs returns the sandbox's addresses on the networks plain and sealed.
func (s *sandbox) addrs() (list []string) {
	s.node.t.Helper()
	var links []link
	s.mustAsk(&links, "interfaces")
	for _, l := range links {
		for _, a := range l.Addrs {
			if strings.HasPrefix(a, "10.10.") || strings.HasPrefix(a, "10.20.") {
				addr, _, _ := strings.Cut(a, "/")
				list = append(list, addr)
			}
		}
	}
	if len(list) != 2 {
		s.node.t.Fatalf("interfaces are %+v, want one on each network", links)
	}
	return list
}

// waitPublished waits until n tasks have answered at a published port on the node's machine.
func (n *node) waitPublished(url string, tasks int) {
	n.t.Helper()
	who := make(map[string]bool)
	eventually.NoError(n.t, fmt.Sprintf("%d tasks answer %s at %s", tasks, n.name, url), func() error {
		body, err := n.tryGet(url)
		if err == nil {
			who[line(body, "task")] = true
		}
		if len(who) < tasks {
			return fmt.Errorf("%d have, %w", len(who), err)
		}
		return nil
	})
}

// connect checks that all nodes reach each other on the networks plain and sealed and by a
// published port. It returns an agent at each node, with both networks.
func connect(nodes []*node) (agents []*sandbox) {
	m := nodes[0]
	m.t.Helper()
	// A task on each node, so that all of them answer only if each pair of nodes is connected.
	m.serve("web", "--mode", "global", "--network", "plain", "--network", "sealed", "-p", "8080:80", "ovnd/whoami")
	urls := make([]string, 0, 3)
	for vip := range strings.FieldsSeq(m.must("service", "inspect", "--format", "{{range .Endpoint.VirtualIPs}}{{.Addr}} {{end}}", "web")) {
		if addr, _, _ := strings.Cut(vip, "/"); !strings.HasPrefix(addr, "10.0.") { // of the ingress network
			urls = append(urls, "http://"+addr+"/")
		}
	}
	for _, n := range nodes {
		a := n.startAgent("--network", "plain", "--network", "sealed", "--name", "at-"+n.name)
		for _, url := range urls {
			a.waitFetch(url, len(nodes))
		}
		n.waitPublished("http://127.0.0.1:8080/", len(nodes))
		agents = append(agents, a)
	}
	return agents
}
