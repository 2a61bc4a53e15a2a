package cluster

import (
	"net/netip"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// hostsEnv is the path of a file that replaces a child's /etc/hosts.
const hostsEnv = "OVND_CLUSTER_HOSTS"

func mountHosts() error {
	if file := os.Getenv(hostsEnv); file != "" {
		return syscall.Mount(file, "/etc/hosts", "", syscall.MS_BIND, "")
	}
	return nil
}

// A worker that has joined by a host name finds its manager when the name gets another
// address, while the worker runs and after its restart.
func TestWorkerFindsMovedManager(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts := filepath.Join(t.TempDir(), "hosts")
	manager := func(ip string) {
		if err := os.WriteFile(hosts, []byte(ip+" manager\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	manager("127.0.0.2")
	port := testPort(t)
	m := startChild(t, testConfig(t, "127.0.0.2", port)).ready()
	m.must(request{Op: "create", Create: network.CreateRequest{Name: "net", Attachable: true}}, nil)
	cfg := m.join("127.0.0.3", swarm.NodeRoleWorker)
	cfg.JoinAddr = "manager:" + m.portText()
	worker := func() *child { return startChildWith(t, cfg, inUserNamespace(), hostsEnv+"="+hosts) }
	w := worker().ready()
	for _, ip := range []string{"127.0.0.4", "127.0.0.5"} {
		m.stop()
		moved := m.cfg
		moved.ListenAddr, moved.AdvertiseAddr = netip.AddrPort{}, netip.AddrPortFrom(netip.MustParseAddr(ip), 0)
		m = startChild(t, moved).ready()
		manager(ip)
		eventually.True(t, "the worker is with the manager at "+ip, func() bool {
			var info swarm.Info
			w.must(request{Op: "info"}, &info)
			return len(info.RemoteManagers) == 1 && info.RemoteManagers[0].NodeID != "" &&
				info.RemoteManagers[0].Addr == netip.AddrPortFrom(netip.MustParseAddr(ip), port).String()
		})
		w.must(request{Op: "attach", Container: "c" + ip, Target: "net"}, nil)
		if ip == "127.0.0.4" {
			w.stop()
			w = worker()
		}
	}
}
