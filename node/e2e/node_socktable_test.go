package e2e

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// A socket is an open socket of a process, as described in /proc.
type socket struct {
	proto         string // tcp, udp, icmp, unix, …; the same for IPv6
	local, remote netip.AddrPort
	listens       bool
	path          string // path of a unix socket
	datagrams     bool   // a unix socket of type SOCK_DGRAM
	abroad        bool   // belongs to another network namespace than the process
}

func (s socket) String() string {
	if s.proto == "unix" {
		return fmt.Sprintf("unix %q", s.path)
	}
	return fmt.Sprintf("%s %v to %v (listens %v, in a sandbox %v)", s.proto, s.local, s.remote, s.listens, s.abroad)
}

// sockets returns all sockets that the process has open now.
func sockets(t *testing.T, pid int) []socket {
	t.Helper()
	var list []socket
	var strange string
	if !eventually.Within(patience).Holds(func() bool { list, strange = socketsNow(t, pid); return strange == "" }) {
		t.Errorf("%s of process %d is in no table of /proc", strange, pid)
	}
	return list
}

// socketsNow also returns a socket that is in no table, if there is one. This happens
// while a new socket is neither bound nor connected.
func socketsNow(t *testing.T, pid int) (list []socket, strange string) {
	t.Helper()
	links, err := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid))
	if err != nil {
		t.Fatal(err)
	}
	open := make(map[string]string, len(links)) // read before the tables, so that the tables contain them
	for _, link := range links {
		if target, err := os.Readlink(link); err == nil {
			open[link] = target
		}
	}
	tables := map[string]socket{} // by inode, for the process's own namespace
	readTables(t, pid, false, tables)
	for _, other := range otherNamespaces(pid) {
		readTables(t, other, true, tables)
	}
	for link, target := range open {
		inode, ok := strings.CutPrefix(target, "socket:[")
		if !ok {
			continue
		}
		s, ok := tables[strings.TrimSuffix(inode, "]")]
		if !ok {
			// It may have been closed while the tables were read.
			if current, err := os.Readlink(link); err == nil && current == target {
				strange = target
			}
			continue
		}
		list = append(list, s)
	}
	return list, strange
}

// otherNamespaces returns one process for each network namespace except that of pid.
func otherNamespaces(pid int) (pids []int) {
	own, err := os.Readlink(fmt.Sprintf("/proc/%d/ns/net", pid))
	if err != nil {
		return nil
	}
	seen := map[string]bool{own: true}
	all, _ := filepath.Glob("/proc/[0-9]*/ns/net")
	for _, file := range all {
		ns, err := os.Readlink(file)
		if err != nil || seen[ns] {
			continue // the process has ended or may not be inspected
		}
		seen[ns] = true
		var other int
		if _, err := fmt.Sscanf(file, "/proc/%d/", &other); err == nil {
			pids = append(pids, other)
		}
	}
	return pids
}

// readTables adds the sockets in a process's namespace, by inode.
func readTables(t *testing.T, pid int, abroad bool, byInode map[string]socket) {
	t.Helper()
	for _, table := range []struct {
		name  string
		inode int // the column of the inode
	}{
		{"tcp", 9},
		{"tcp6", 9},
		{"udp", 9},
		{"udp6", 9},
		{"icmp", 9},
		{"icmp6", 9},
		{"raw", 9},
		{"raw6", 9},
		{"unix", 6},
		{"netlink", 9},
		{"packet", 8},
	} {
		text, err := os.ReadFile(fmt.Sprintf("/proc/%d/net/%s", pid, table.name))
		if err != nil {
			continue // the protocol does not exist, or the process has ended
		}
		for _, line := range strings.Split(string(text), "\n")[1:] {
			fields := strings.Fields(line)
			if len(fields) <= table.inode {
				continue
			}
			if _, known := byInode[fields[table.inode]]; known {
				continue
			}
			s := socket{proto: strings.TrimSuffix(table.name, "6"), abroad: abroad}
			switch s.proto {
			case "unix":
				s.datagrams = fields[4] == "0002"
				if len(fields) > 7 {
					s.path = fields[7]
				}
			case "tcp", "udp", "icmp", "raw":
				s.local, s.remote = procAddr(t, fields[1]), procAddr(t, fields[2])
				s.listens = fields[3] == stateListen && s.proto == "tcp"
			}
			byInode[fields[table.inode]] = s
		}
	}
}

// securityTable returns the first column of the table of sockets in docs/reference/security.md.
func securityTable(t *testing.T) (rows []string) {
	t.Helper()
	text, err := os.ReadFile("../../docs/reference/security.md")
	if err != nil {
		t.Fatal(err)
	}
	_, section, ok := strings.Cut(string(text), "\n## Sockets\n")
	if !ok {
		t.Fatal("docs/reference/security.md has no section on sockets")
	}
	section, _, _ = strings.Cut(section, "\n## ")
	for line := range strings.Lines(section) {
		cells := strings.Split(line, "|")
		if len(cells) != 6 || strings.HasPrefix(cells[1], "---") || strings.TrimSpace(cells[1]) == "socket" {
			continue
		}
		for _, cell := range cells[1:5] {
			if strings.TrimSpace(cell) == "" {
				t.Errorf("an empty cell: %s", line)
			}
		}
		rows = append(rows, strings.TrimSpace(cells[1]))
	}
	if len(rows) < 5 {
		t.Fatalf("docs/reference/security.md has a table of %d sockets", len(rows))
	}
	return rows
}

// Ports and paths of TestSocketTable.
const (
	tableDNS       = "127.0.0.1:5353"
	tableProxy     = "127.0.0.1:1080"
	tableMetrics   = "127.0.0.1:9323"
	tableProbes    = "127.0.0.1:9324"
	tablePublished = 7101
)

// rowOf returns the row of the table for a node's socket, or "" if there is none.
func rowOf(n *node, s socket) string {
	own := netip.MustParseAddr(n.addr)
	local, remote := s.local.Port(), s.remote.Port()
	is := func(port uint16) bool { return local == port || remote == port }
	switch s.proto {
	case "unix":
		switch filepath.Base(s.path) {
		case "ovnd.sock", "docker.sock":
			return "API"
		case "sandbox.sock":
			return "sandboxes"
		case "ports.sock":
			return "handover"
		case "swarm.sock":
			return "swarm control"
		case ".":
			if s.datagrams {
				return "systemd"
			}
			return "within the node"
		}
	case "tcp", "udp":
		switch {
		case s.abroad && s.local.Addr().String() == "127.0.0.11":
			return "names in a sandbox"
		case s.abroad && s.proto == "tcp" && !s.listens:
			return "tasks of the node"
		case s.abroad:
			return ""
		case s.proto == "tcp" && is(2377):
			return "swarm"
		case is(7946):
			return "gossip"
		case s.local.String() == tableDNS:
			return "names of the machine"
		case s.proto == "tcp" && s.local.String() == tableMetrics:
			return "metrics"
		case s.proto == "tcp" && s.local.String() == tableProbes:
			return "probes and metrics"
		case s.proto == "tcp" && s.local.String() == tableProxy:
			return "proxies"
		case s.proto == "udp" && s.local.Addr().String() == "127.0.0.1" && s.remote.Port() == 0:
			return "SOCKS relays"
		case s.couldBeSwarmKits():
			return "swarm"
		case remote == 53:
			return "name servers"
		case local == tablePublished:
			return "published ports"
		case s.proto == "udp" && local == 4789 && s.local.Addr() == own:
			return "data path"
		case s.proto == "udp" && s.local.Addr() == own && (s.remote == s.local || remote == 4789):
			return "data path, to send"
		case !s.listens && remote == agentPort+1 || s.proto == "udp" && remote == agentPort:
			return "egress"
		}
	}
	return ""
}

// couldBeSwarmKits reports whether s is like the one listener that SwarmKit itself has on a manager.
func (s socket) couldBeSwarmKits() bool {
	return s.listens && !s.abroad && s.local.Addr().String() == "127.0.0.1" && s.local.Port() >= 32768
}

// TestSocketTable compares the table of sockets in docs/reference/security.md with the open
// sockets of nodes that use every feature. Each socket must have a row, and each row a
// socket.
func TestSocketTable(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	m := newNode(t, hosts[0], "n1", addrs[0])
	m.env = []string{"NOTIFY_SOCKET=" + serviceManager(t, m)}
	m.up("--dns", tableDNS, "--metrics", tableMetrics, "--probes", tableProbes)
	w := newNode(t, hosts[1], "n2", addrs[1]).up(m.joinArgs()...)
	m.must("network", "create", "-d", "overlay", "--attachable", "--opt", "encrypted", "net")
	m.serve("echo", "--network", "net", "-p", "7101:7001", "-p", "7101:7000/udp",
		"--constraint", "node.hostname==n1", "--dns", addrs[2], "--env", agentEnv+"=1", "host", testProgram(t), "serve")
	inside := m.startAgent("--network", "net")
	inside.mustAsk(nil, "lookup", "echo")
	there := w.startAgent("--network", "net")
	outside := newNode(t, hosts[2], "outside", addrs[2])
	world := startHostAgent(outside)
	world.open(m.addr + ":7101")
	world.mustAsk(nil, "exchange")
	eventually.NoError(inside.node.t, "the nodes talk", func() error { return inside.ask(nil, "canary", there.addr(), canary) })
	inside.open(outside.addr) // by the gateway bridge
	inside.mustAsk(nil, "exchange")
	proxy := m.attend(m.command(context.Background(), "proxy", "--network", "net", "--listen", tableProxy))
	proxy.waitOutput(tableProxy)
	associate(t, m)
	askSilence(m, "echo.1", outside)

	rows := securityTable(t)
	seen := []string{"name servers"}
	for n, ofSwarmKit := range map[*node]int{m: 1, w: 0} {
		for _, s := range sockets(t, n.process.Pid()) {
			if s.couldBeSwarmKits() {
				if ofSwarmKit--; ofSwarmKit < 0 {
					t.Errorf("%s has a further listener on loopback: %v", n.name, s)
				}
			}
			if s.proto == "netlink" {
				continue // to the kernel, while addresses are listed
			}
			row := rowOf(n, s)
			switch {
			case row == "":
				t.Errorf("%s has a socket that no row is about: %v", n.name, s)
			case !slices.Contains(rows, row):
				t.Errorf("%s has a socket of the kind %q, which is not in docs/reference/security.md: %v", n.name, row, s)
			}
			seen = append(seen, row)
		}
		checkSocketModes(t, n)
	}
	for _, row := range rows {
		if !slices.Contains(seen, row) {
			t.Errorf("docs/reference/security.md tells of sockets %q, and no node has one", row)
		}
	}
}

// serviceManager listens for the node's message to systemd that it is ready, and
// returns the path of the socket.
func serviceManager(t *testing.T, n *node) string {
	t.Helper()
	path := filepath.Join(filepath.Dir(n.stateDir), "notify")
	l, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return path
}

// associate opens a UDP association at the SOCKS proxy, and keeps it open.
func associate(t *testing.T, n *node) {
	t.Helper()
	var c net.Conn
	if err := n.host.Do(func() (err error) { c, err = net.Dial("tcp", tableProxy); return err }); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	if _, err := socks(c, 3, "0.0.0.0", 0); err != nil {
		t.Fatal(err)
	}
}

// askSilence makes a task repeatedly look up a name that the node forwards to a name
// server without an answer, and waits until the node has a socket for that.
func askSilence(n *node, task string, server *node) {
	n.t.Helper()
	var silent net.PacketConn
	if err := server.host.Do(func() (err error) {
		silent, err = net.ListenPacket("udp", hostPort(server.addr, 53))
		return err
	}); err != nil {
		n.t.Fatal(err)
	}
	n.t.Cleanup(func() { silent.Close() })
	n.attend(n.command(context.Background(), "exec", task, "sh", "-c", "while sleep 0.1; do getent hosts nobody.example; done"))
	eventually.NoError(n.t, "the node asks a name server", func() error {
		if slices.ContainsFunc(sockets(n.t, n.process.Pid()), func(s socket) bool { return rowOf(n, s) == "name servers" }) {
			return nil
		}
		return errors.New("not now")
	})
}

// checkSocketModes checks that other users cannot connect to a node's unix sockets.
func checkSocketModes(t *testing.T, n *node) {
	t.Helper()
	dir := filepath.Join(n.stateDir, "run")
	info, err := os.Stat(dir)
	if err != nil || info.Mode().Perm() != 0o700 {
		t.Errorf("%s: mode %v, %v, want 0700", dir, info.Mode(), err)
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range entries {
		info, err := e.Info()
		if err != nil {
			t.Fatal(err)
		}
		st, ok := info.Sys().(*syscall.Stat_t)
		if e.Name() == "ovnd.sock" && info.Mode().Perm() != 0o600 {
			t.Errorf("%s has mode %v, want 0600", e.Name(), info.Mode())
		}
		if e.Type()&os.ModeSocket != 0 && (!ok || int(st.Uid) != os.Geteuid()) {
			t.Errorf("%s belongs to uid %d", e.Name(), st.Uid)
		}
	}
}
