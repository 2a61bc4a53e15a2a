package cluster

import (
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"

	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// A new swarm from a manager's state keeps the manager's address, unless told to use
// another. Nothing is lost if an attempt fails.
func TestForceNewCluster(t *testing.T) {
	t.Parallel()
	port := testPort(t)
	m := startChild(t, testConfig(t, "127.0.0.2", port)).ready()
	m.must(request{Op: "create", Create: network.CreateRequest{Name: "precious", Attachable: true}}, nil)
	w := startChild(t, m.join("127.0.0.3", swarm.NodeRoleWorker)).ready()
	m.stop()
	cfg := m.cfg
	cfg.ListenAddr, cfg.AdvertiseAddr = netip.AddrPort{}, netip.AddrPort{}
	m = startChild(t, cfg).ready()
	eventually.True(t, "the restarted manager leads", func() bool { // it is ready after two seconds even if not
		var status string
		m.must(request{Op: "status"}, &status)
		return status == "active/manager"
	})
	m.awaitPreVote()
	force := func(advertise string) string {
		t.Helper()
		return m.call(request{Op: "init", Init: swarm.InitRequest{ForceNewCluster: true, ListenAddr: dockerListenAddr, AdvertiseAddr: advertise}}, nil)
	}

	for _, wrong := range []string{"eth99", "203.0.113.9"} {
		if err := force(wrong); !strings.Contains(err, wrong) {
			t.Errorf("at %s: %q", wrong, err)
		}
		var status string
		if m.must(request{Op: "status"}, &status); status != "active/manager" {
			t.Errorf("%s after it was to be at %s", status, wrong)
		}
	}

	// By default it keeps the address that its workers know.
	if err := force(""); err != "" {
		t.Fatal(err)
	}
	m.expectAt("127.0.0.2")
	m.awaitPreVote()
	w.must(request{Op: "attach", Container: "c1", Target: "precious"}, nil)

	// It cannot get this address, because the port is in use.
	taken, err := net.ListenTCP("tcp4", net.TCPAddrFromAddrPort(netip.MustParseAddrPort(fmt.Sprintf("127.0.0.4:%d", port))))
	if err != nil {
		t.Fatal(err)
	}
	if err := force("127.0.0.4"); !strings.Contains(err, "is in use") {
		t.Errorf("at a port that is taken: %q", err)
	}
	taken.Close()
	for _, req := range []request{{Op: "init"}, {Op: "join", Join: swarm.JoinRequest{RemoteAddrs: []string{"127.0.0.9:1"}, JoinToken: "x"}}} {
		if err := m.call(req, nil); !strings.HasPrefix(err, "This node is already part of a swarm.") {
			t.Errorf("%s after a failure: %q", req.Op, err)
		}
	}
	if err := force("127.0.0.4"); err != "" {
		t.Fatal(err)
	}
	m.expectAt("127.0.0.4")
	m.must(request{Op: "network", Target: "precious"}, nil)
}

// expectAt checks the node's address.
func (c *child) expectAt(ip string) {
	c.t.Helper()
	var info swarm.Info
	if c.must(request{Op: "info"}, &info); info.NodeAddr != ip {
		c.t.Errorf("%s is at %s, want %s", c.name, info.NodeAddr, ip)
	}
}
