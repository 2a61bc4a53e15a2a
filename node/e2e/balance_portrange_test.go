package e2e

import (
	"fmt"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestPortRange: 10,000 UDP ports work in the mesh and in host mode, through an update, in at most 100 MiB.
func TestPortRange(t *testing.T) {
	tier.Full(t)
	lab.Program(t, "python3")
	var files unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &files); err != nil || files.Max < 20000 {
		t.Skipf("needs a hard limit of 20,000 open files, and has %d: %v", files.Max, err)
	}
	const server = `
import select, socket
ends = [socket.socket(type=socket.SOCK_DGRAM) for _ in range(2)]
for s, port in zip(ends, (10000, 19999)): s.bind(("", port))
while True:
    for s in select.select(ends, [], [])[0]: s.sendto(b"%d" % s.getsockname()[1], s.recvfrom(9)[1])`
	const client = `
import socket, sys
s = socket.socket(type=socket.SOCK_DGRAM); s.settimeout(1)
s.sendto(b"?", (sys.argv[1], int(sys.argv[2]))); print(s.recv(9).decode(), end="")`
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	m := newNode(t, hosts[0], "n1", addrs[0]).up()
	w := newNode(t, hosts[1], "n2", addrs[1]).up(m.joinArgs()...)
	serves := func(n *node) {
		t.Helper()
		for _, port := range []string{"10000", "19999"} {
			eventually.True(t, n.name+" answers at port "+port, func() bool { return m.program(nil, "python3", "-c", client, n.addr, port).stdout == port })
		}
		eventually.NoError(t, n.name+" needs little memory", func() error {
			if used := n.memoryMB("RssAnon"); used > 100 {
				return fmt.Errorf("%d MB", used)
			}
			return nil
		})
	}
	for ports, nodes := range map[string][]*node{
		"10000-19999:10000-19999/udp":                                     {m, w},
		"mode=host,published=10000-19999,target=10000-19999,protocol=udp": {w},
	} {
		m.serve("rtp", "--constraint", "node.hostname==n2", "-p", ports, "host", "python3", "-c", server)
		m.must("service", "update", "-q", "--force", "rtp")
		for _, n := range nodes {
			serves(n)
		}
		m.must("service", "rm", "rtp")
		for _, n := range nodes {
			eventually.True(t, n.name+" closes the ports", func() bool {
				return strings.Count(n.program(nil, "cat", "/proc/net/udp", "/proc/net/udp6").stdout, "\n") < 1000
			})
		}
	}
}
