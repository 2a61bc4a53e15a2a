package dataplane_test

import (
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/net/ipv4"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/dataplane/lan"
	"github.com/ovnd/ovnd/dataplane/tun"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

const (
	groupPort = 5000
	someGroup = "239.1.2.3"
)

// A groupLAN is a network with multicast on some nodes. The test takes the place of gossip.
type groupLAN struct {
	t     *testing.T
	lab   *lab.Lab
	hosts []*lab.Host
	nodes []*dataplane.Switch

	mu   sync.Mutex
	snap *directory.Snapshot
}

// newLAN makes a host for each name, and a node on those whose names begin with n.
func newLAN(t *testing.T, names []string, options ...netOption) *groupLAN {
	w := &groupLAN{t: t, snap: network("lan", 4100, false, options...)}
	w.lab, w.hosts = star(t, names...)
	w.snap.Multicast, w.snap.Identities = true, make(map[string]directory.Identity)
	for i, name := range names {
		if name[0] != 'n' {
			continue
		}
		name = gossipName(name)
		w.snap.Peers[under4(i+1)] = name
		w.snap.Identities[name] = directory.Identity{NodeID: name, Name: name, VTEP: under4(i + 1)}
		cfg := dataplane.Config{
			Underlay: netip.AddrPortFrom(under4(i+1), encap.VXLANPort),
			Groups:   groupsFunc(func(groups []netip.Addr) { w.announce(name, groups) }),
		}
		var sw *dataplane.Switch
		if err := w.hosts[i].Do(func() (err error) { sw, err = dataplane.New(cfg); return err }); err != nil {
			t.Fatal(err)
		}
		w.nodes = append(w.nodes, sw)
	}
	for _, sw := range w.nodes {
		run(t, "switch", sw.Run)
	}
	w.publish(func(*directory.Snapshot) {})
	eventually.Within(testTimeout).True(t, "all nodes list their groups", func() bool { return len(w.current().Groups) == len(w.nodes) })
	return w
}

// gossipName returns a name that is not taken for a Docker node's. Those get pings when they are quiet.
func gossipName(host string) string { return "ovnd" + host }

func (w *groupLAN) current() *directory.Snapshot {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.snap
}

func (w *groupLAN) publish(change netOption) {
	w.mu.Lock()
	defer w.mu.Unlock()
	next := *w.snap
	next.Peers, next.Identities = maps.Clone(next.Peers), maps.Clone(next.Identities)
	next.Groups = make(map[string][]netip.Addr)
	maps.Copy(next.Groups, w.snap.Groups)
	change(&next)
	w.snap = &next
	for _, sw := range w.nodes {
		sw.SetNetwork(w.snap)
	}
}

func (w *groupLAN) announce(node string, groups []netip.Addr) {
	if was, ok := w.current().Groups[node]; !ok || !slices.Equal(was, groups) {
		w.publish(func(s *directory.Snapshot) { s.Groups[node] = groups })
	}
}

// groupsOf returns the groups that a node has announced.
func (w *groupLAN) groupsOf(node string) []netip.Addr { return w.current().Groups[gossipName(node)] }

// waitGroups waits until a node has announced exactly these groups.
func (w *groupLAN) waitGroups(node string, want ...string) {
	w.t.Helper()
	eventually.Within(testTimeout).True(w.t, fmt.Sprint(node, " has the groups ", want), func() bool { return fmt.Sprint(w.groupsOf(node)) == fmt.Sprint(want) })
}

func (w *groupLAN) checkLedgers() {
	w.t.Helper()
	for _, sw := range w.nodes {
		checkLedger(w.t, sw)
	}
}

// A member is a host with a UDP socket at groupPort.
type member struct {
	t    *testing.T
	host *lab.Host
	addr netip.Addr
	conn *net.UDPConn

	sw    *dataplane.Switch
	cfg   dataplane.PortConfig
	files []*os.File
	port  *dataplane.Port
}

// task adds a port to a node: a TAP device at an even address, a TUN device at an odd one.
func (w *groupLAN) task(node int, last byte) *member {
	w.t.Helper()
	addr, snap := netip.AddrFrom4([4]byte{10, 0, 0, last}), w.current()
	h, mac := w.lab.Host(fmt.Sprint("task", last)), encap.EndpointMAC(addr)
	var files []*os.File
	if err := h.Do(func() (err error) {
		if last%2 == 0 {
			files, err = tun.CreateTAP("eth0", mac, snap.MTU, 1)
			return err
		}
		files, err = tun.Create("eth0", snap.MTU, 1)
		return err
	}); err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() { files[0].Close() })
	h.Addr("eth0", addr.String()+"/24")
	h.Up("eth0")
	m := newMember(w.t, h, "eth0", addr)
	m.sw, m.files = w.nodes[node], files
	m.cfg = dataplane.PortConfig{NetworkID: snap.ID, EndpointID: h.Name(), Name: h.Name(), Addrs: []netip.Addr{addr}, MAC: mac}
	w.publish(func(s *directory.Snapshot) {
		s.Endpoints = s.Endpoints.With(addr, &directory.Endpoint{Name: h.Name(), Addr: addr, MAC: mac, VTEP: under4(node + 1)})
	})
	m.plug()
	return m
}

func newMember(t *testing.T, h *lab.Host, dev string, addr netip.Addr) *member {
	t.Helper()
	h.Route("0.0.0.0/0", dev, netip.Addr{})
	m := &member{t: t, host: h, addr: addr}
	m.listen(groupPort)
	m.conn.SetReadBuffer(1 << 20)
	ipv4.NewPacketConn(m.conn).SetMulticastLoopback(false)
	return m
}

// listen gives the member a new socket.
func (m *member) listen(port int) {
	m.t.Helper()
	if err := m.host.Do(func() (err error) { m.conn, err = net.ListenUDP("udp4", &net.UDPAddr{Port: port}); return err }); err != nil {
		m.t.Fatal(err)
	}
	conn := m.conn
	m.t.Cleanup(func() { conn.Close() })
}

func (m *member) plug() {
	m.t.Helper()
	queue, err := tun.Duplicate(m.files[0])
	if err == nil {
		m.cfg.Queues = []*os.File{queue}
		m.port, err = m.sw.AddPort(m.cfg)
	}
	if err != nil {
		m.t.Fatal(err)
	}
}

func (m *member) join(group string) {
	m.t.Helper()
	if err := ipv4.NewPacketConn(m.conn).JoinGroup(nil, &net.UDPAddr{IP: net.ParseIP(group)}); err != nil {
		m.t.Fatal(err)
	}
}

func (m *member) send(to, text string) {
	m.t.Helper()
	if _, err := m.conn.WriteToUDPAddrPort([]byte(text), netip.AddrPortFrom(netip.MustParseAddr(to), groupPort)); err != nil {
		m.t.Fatal(err)
	}
}

// read returns the next datagram, or "" after a time.
func (m *member) read(limit time.Duration) string {
	b := make([]byte, 1<<16)
	m.conn.SetReadDeadline(time.Now().Add(limit))
	n, _, _ := m.conn.ReadFromUDP(b)
	return string(b[:n])
}

// want fails unless these are the member's next datagrams, apart from probes.
func (m *member) want(texts ...string) {
	m.t.Helper()
	for _, want := range texts {
		got := m.read(testTimeout)
		for got == "probe" {
			got = m.read(testTimeout)
		}
		if got != want {
			m.t.Fatalf("%s got %.20q (%d bytes), want %.20q (%d bytes)", m.host.Name(), got, len(got), want, len(want))
		}
	}
}

// reach sends probes to a group until all members get them.
func (m *member) reach(group string, members ...*member) {
	m.t.Helper()
	for _, to := range members {
		eventually.Within(testTimeout).True(m.t, to.host.Name()+" gets "+group, func() bool {
			m.send(group, "probe")
			return to.read(20*time.Millisecond) == "probe"
		})
	}
}

func (m *member) stats() dataplane.PortStats {
	ports := m.sw.Stats().Ports
	return ports[slices.IndexFunc(ports, func(p dataplane.PortStats) bool { return p.Name == m.cfg.Name })]
}

// Each member gets each datagram once, whatever its version of IGMP and its kind of device. Other ports and nodes get
// only broadcasts and 224.0.0.0/24.
func TestMulticast(t *testing.T) {
	w := newLAN(t, []string{"n1", "n2", "n3"})
	sender, idle, far := w.task(0, 1), w.task(1, 8), w.task(2, 9)
	members := []*member{w.task(0, 2), w.task(1, 3), w.task(1, 4)}
	for i, m := range members {
		m.host.Sysctl("net.ipv4.conf.eth0.force_igmp_version", fmt.Sprint(i+1))
		m.join(someGroup)
	}
	sender.join(someGroup)
	sender.reach(someGroup, members...)

	sender.send(someGroup, "start")
	for _, m := range members {
		m.want("start")
	}
	before := w.nodes[1].Stats().Total.WireIn.Packets
	large := strings.Repeat("large", 1800) // 7 fragments
	sender.send(someGroup, large)
	for _, m := range members {
		m.want(large)
	}
	var texts []string
	for i := range 40 {
		texts = append(texts, fmt.Sprintf("%1200d", i))
	}
	for _, text := range texts {
		sender.send(someGroup, text)
	}
	for _, m := range members {
		m.want(texts...)
	}
	if got := w.nodes[1].Stats().Total.WireIn.Packets - before; got != 47 {
		t.Errorf("the node with two members got %d packets, want 47", got)
	}
	if got := w.nodes[2].Stats().Total.WireIn.Packets; got != 0 {
		t.Errorf("a node without a member got %d packets", got)
	}
	if got := idle.stats().In.Bytes; got > 1200 {
		t.Errorf("a port outside the group got %d bytes", got)
	}

	all := append([]*member{idle, far}, members...)
	for _, m := range all {
		m.join("224.0.0.251")
	}
	for _, to := range []string{"224.0.0.251", "10.0.0.255", "255.255.255.255"} {
		sender.send(to, to)
		for _, m := range all {
			m.want(to)
		}
	}
	sender.want("10.0.0.255", "255.255.255.255") // from its own kernel
	far.send("10.0.0.1", "end")
	sender.want("end")

	members[1].conn.Close()
	members[2].conn.Close()
	w.waitGroups("n2")
	sender.send("239.9.9.9", "nobody")
	eventually.Within(testTimeout).True(t, "no_member", func() bool { return sender.stats().Drops["no_member"] > 0 })
	w.checkLedgers()
}

// A sender's super-packet reaches members on both nodes as single datagrams. No port's alias changes it.
func TestMulticastSuperPacket(t *testing.T) {
	w := newLAN(t, []string{"n1", "n2"})
	sender, members := w.task(0, 2), []*member{w.task(0, 4), w.task(1, 5), w.task(1, 6)}
	for _, m := range members {
		m.port.Close()
		m.cfg.Alias = netip.MustParseAddr("127.0.0.1")
		m.plug()
		m.join(someGroup)
	}
	sender.reach(someGroup, members...)
	setOption(t, sender.conn, unix.SOL_UDP, unix.UDP_SEGMENT, 3)
	sender.send(someGroup, "onetwoend")
	for _, m := range members {
		m.want("one", "two", "end")
	}
	w.checkLedgers()
}

// The querier finds the groups of a sandbox that is older than its port, and those that a host has left by giving up
// its last source.
func TestQuerier(t *testing.T) {
	w := newLAN(t, []string{"n1"})
	m := w.task(0, 2)
	m.host.Sysctl("net.ipv4.igmp_qrv", "1")
	m.host.Sysctl("net.ipv4.conf.eth0.igmpv3_unsolicited_report_interval", "1")
	m.join(someGroup)
	conn, group, source := ipv4.NewPacketConn(m.conn), &net.UDPAddr{IP: net.IP{232, 1, 1, 1}}, &net.UDPAddr{IP: net.IP{10, 0, 0, 7}}
	if err := conn.JoinSourceSpecificGroup(nil, group, source); err != nil {
		t.Fatal(err)
	}
	w.waitGroups("n1", "232.1.1.1", someGroup)
	for range 3 { // the unsolicited reports end with the first
		m.port.Close()
		w.waitGroups("n1")
		m.plug()
		w.waitGroups("n1", "232.1.1.1", someGroup)
	}
	if err := conn.LeaveSourceSpecificGroup(nil, group, source); err != nil {
		t.Fatal(err)
	}
	w.waitGroups("n1", someGroup)
}

// A node gets all groups while its own are unknown, and Docker's node, which has no identity, gets nothing.
func TestMulticastToOtherNodes(t *testing.T) {
	w := newLAN(t, []string{"n1", "unlisted", "docker"})
	sender := w.task(0, 2)
	w.publish(func(s *directory.Snapshot) {
		unlisted := gossipName("unlisted")
		s.Peers[under4(2)], s.Peers[under4(3)] = unlisted, "5cd547ec3efb"
		s.Identities[unlisted] = directory.Identity{Name: unlisted, VTEP: under4(2)}
	})
	sender.send(someGroup, "group")
	sender.send("10.0.0.255", "all")
	var peers []dataplane.PeerStats
	eventually.Within(testTimeout).True(t, "two packets", func() bool { peers = w.nodes[0].Stats().Peers; return peers[0].Out.Packets == 2 })
	if peers[1].Out.Packets != 0 {
		t.Errorf("Docker's node got %+v", peers[1].Out)
	}
}

// Rules and faults apply to each receiver, on the sender's node and on others. The sender hears of neither.
func TestMulticastRulesAndFaults(t *testing.T) {
	w := newLAN(t, []string{"n1", "n2"})
	sender, other := w.task(0, 2), w.task(0, 3)
	denied, cut, slow, plain := []*member{w.task(0, 4), w.task(1, 5)}, []*member{w.task(0, 6), w.task(1, 7)}, w.task(1, 8), w.task(1, 9)
	all := slices.Concat(denied, cut, []*member{slow, plain})
	for _, m := range all {
		m.join(someGroup)
	}
	sender.reach(someGroup, all...)
	sender.send(someGroup, "before")
	for _, m := range all {
		m.want("before")
	}
	for _, m := range denied {
		rules := new(sourceRules)
		rules.verdicts.Store(other.addr, firewall.Allow)
		m.sw.SetRules(m.cfg.NetworkID, m.addr, rules)
	}
	setFaults(t, w.nodes[:],
		types.FaultRequest{From: "task2", To: "task6", Cut: true}, types.FaultRequest{From: "task2", To: "task7", Reset: true},
		types.FaultRequest{From: "task2", To: "task8", Delay: time.Minute})

	sender.send(someGroup, "first")
	plain.want("first")
	sender.send("10.0.0.255", "second")
	plain.want("second")
	other.send(someGroup, "other")
	for _, m := range all {
		m.want("other")
	}
	setFaults(t, w.nodes[:])
	slow.want("first", "second")
	for i, m := range slices.Concat(denied, cut) {
		if why := []string{"denied", "fault"}[i/2]; m.stats().Drops[why] != 2 {
			t.Errorf("%s: drops %v, want two as %s", m.host.Name(), m.stats().Drops, why)
		}
	}
	if n := w.nodes[1].Stats().Total.WireOut.Packets; n != 0 {
		t.Errorf("the receivers' node answered with %d packets", n)
	}
	w.checkLedgers()
}

// A task that exceeds a limit loses its own packets, and no other's.
func TestMulticastLimits(t *testing.T) {
	w := newLAN(t, []string{"n1"})
	greedy, other, m := w.task(0, 2), w.task(0, 3), w.task(0, 4)
	m.join(someGroup)
	other.reach(someGroup, m)

	greedy.host.Sysctl("net.ipv4.igmp_max_memberships", "2000")
	socket := *greedy
	for i := range lan.MaxGroups + 1 {
		if i%200 == 0 { // before Linux 6.8, a socket has memory for about 400 groups
			socket.listen(0)
		}
		socket.join(fmt.Sprintf("239.0.%d.%d", i/256, i%256))
	}
	eventually.Within(testTimeout).True(t, "groups_full", func() bool { return greedy.stats().Drops["groups_full"] > 0 })
	eventually.Within(testTimeout).True(t, "the groups up to the limit", func() bool { return len(w.groupsOf("n1")) == lan.MaxGroups+1 })

	setOption(t, greedy.conn, unix.SOL_UDP, unix.UDP_SEGMENT, 1)
	unread := netip.AddrPortFrom(netip.MustParseAddr(someGroup), groupPort+1)
	eventually.Within(testTimeout).True(t, "multicast_rate", func() bool {
		for range 200 { // the limit recovers in the longer pauses between two attempts
			for range 200 {
				greedy.conn.WriteToUDPAddrPort(make([]byte, 64), unread)
			}
			if greedy.stats().Drops["multicast_rate"] > 0 {
				return true
			}
			time.Sleep(2 * time.Millisecond) // the switch reads them
		}
		return false
	})
	other.send(someGroup, "other")
	m.want("other")
	w.checkLedgers()
}

// A kernel VXLAN device sends and receives multicast and broadcast. Its packets reach only the nodes that it sends to.
func TestMulticastWithKernelPeer(t *testing.T) {
	w := newLAN(t, []string{"n1", "n2", "kernel"}, static(directory.StaticVTEP{Name: "kernel", VTEP: under4(3), Learn: true}))
	h, snap := w.hosts[2], w.current()
	h.VXLAN(lab.VXLAN{Name: "vx0", VNI: uint32(snap.VNI), Local: under4(3), MTU: snap.MTU, Addrs: []string{"10.0.0.200/24"}})
	h.FDB("vx0", everyone, under4(1))
	kernel, near, far := newMember(t, h, "vx0", netip.MustParseAddr("10.0.0.200")), w.task(0, 2), w.task(1, 4)
	for _, m := range []*member{kernel, near, far} {
		m.join(someGroup)
	}
	near.reach(someGroup, kernel, far)
	far.reach(someGroup, near)
	large := strings.Repeat("large", 1800)
	for _, to := range []string{someGroup, "10.0.0.255", "255.255.255.255"} {
		far.send(to, large)
		kernel.want(large)
		near.want(large)
		if to != someGroup {
			far.want(large) // from its own kernel
		}
	}
	kernel.send(someGroup, "group")
	near.want("group")
	kernel.send("10.0.0.255", large)
	near.want(large)
	near.send(someGroup, "end")
	far.want("end")
	w.checkLedgers()
}

// Multicast is sealed like any packet, also where that makes it too large for one datagram.
func TestMulticastSealed(t *testing.T) {
	for name, tune := range map[string]func(*sealedWorld){"encrypted": func(*sealedWorld) {}, "public": publicPlain} {
		t.Run(name, func(t *testing.T) {
			w := sealed(t, 3, false, tune, func(w *sealedWorld) {
				w.snap.Multicast = true
			})
			var members []*member
			for i, n := range w.nodes {
				addr := fmt.Sprint("10.0.0.", i+2)
				members = append(members, newMember(t, w.task(n, addr), "eth0", netip.MustParseAddr(addr)))
				members[i].join(someGroup)
			}
			members[0].reach(someGroup, members[1:]...)
			texts := []string{strings.Repeat("canary", 1500), strings.Repeat("canary", 300)[:w.snap.MTU-28]}
			for _, text := range texts {
				members[0].send(someGroup, text)
				members[1].want(text)
				members[2].want(text)
			}
			w.nothingClear([]byte("canary"))
			for _, n := range w.nodes {
				checkLedger(t, n.sw)
			}
		})
	}
}

// A groupsFunc is a Config.Groups for one network.
type groupsFunc func([]netip.Addr)

func (f groupsFunc) SetGroups(_ string, groups []netip.Addr) { f(groups) }
