package e2e

import (
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestNodesBehindNAT connects a server with machines that nobody can reach: two homes with the
// same private address, a CI runner whose router takes random ports, and an office without UDP.
func TestNodesBehindNAT(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	net := newInternet(t, "198.51.100",
		site{name: "server"},
		site{name: "alice", lan: "192.168.1"},
		site{name: "bob", lan: "192.168.1"},
		site{name: "runner", lan: "10.1.0", nat: lab.NAT{RandomPorts: true}},
		site{name: "office", lan: "172.16.0", nat: lab.NAT{TCPOnly: true}})
	server := net.first(t, "server")
	nodes := append([]*node{server}, net.join(t, server, "alice", "bob", "runner", "office")...)

	agents := connect(nodes)

	// Homes find a direct path, and do not need the server.
	alice, bob := agents[1], agents[2]
	nodes[1].waitPath(nodes[2], "direct")
	nodes[2].waitPath(nodes[1], "direct")
	server.host.Down("eth0")
	for _, addr := range bob.addrs() {
		alice.open(addr)
		alice.mustAsk(nil, "exchange")
	}
	server.host.Up("eth0")
	for _, n := range nodes {
		checkStatus(t, n)
	}
}
