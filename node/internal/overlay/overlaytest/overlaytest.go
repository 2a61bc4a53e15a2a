// Package overlaytest runs the networks of one node for tests: a real data plane and real
// gossip at a loopback address, under a control plane that only hands out addresses.
package overlaytest

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/netip"
	"sync"
	"testing"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/v2/daemon/server/swarmbackend"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy"
	"github.com/ovnd/ovnd/node/config"
	"github.com/ovnd/ovnd/node/internal/overlay"
)

// Network is the only network of the swarm.
var Network = model.Network{
	ID: "net1", Name: "my_net", VNI: 4097, Attachable: true,
	Subnets: []directory.Subnet{{Prefix: netip.MustParsePrefix("10.10.0.0/24"), Gateway: netip.MustParseAddr("10.10.0.1")}},
}

// Start returns the networks of a manager that is alone in its swarm. They stop at the end
// of the test. The manager publishes ports at its own address.
func Start(tb testing.TB, events *model.EventLog) (*overlay.Overlay, *overlay.Membership, *Swarm) {
	tb.Helper()
	s := &Swarm{
		addr: netip.AddrFrom4([4]byte{127, byte(100 + rand.IntN(100)), byte(rand.IntN(256)), byte(1 + rand.IntN(250))}),
		last: Network.Subnets[0].Gateway, attached: make(map[string]bool),
	}
	cfg := &config.Config{Hostname: "test", PublishAddrs: []netip.Addr{s.addr}, Log: slog.New(slog.DiscardHandler)}
	o, err := overlay.Open(cfg, tb.TempDir(), events)
	if err != nil {
		tb.Fatal(err)
	}
	o.Swarm = s
	m, err := o.StartMembership(tb.Context(), loneManager{}, false)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() {
		if err := m.Stop(); err != nil {
			tb.Error(err)
		}
	})
	return o, m, s
}

// A Swarm implements overlay.Swarm.
type Swarm struct {
	loneManager
	addr netip.Addr

	mu       sync.Mutex
	last     netip.Addr
	attached map[string]bool // by task ID
}

// Attached returns the number of addresses in use.
func (s *Swarm) Attached() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.attached)
}

// AttachNetwork implements overlay.Swarm.
func (s *Swarm) AttachNetwork(_ context.Context, containerID, target string, _ []string) (model.Attachment, error) {
	if target != Network.Name && target != Network.ID {
		return model.Attachment{}, cerrdefs.ErrNotFound.WithMessage("network " + target + " not found")
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.last = s.last.Next()
	s.attached[s.last.String()] = true
	addr := netip.PrefixFrom(s.last, Network.Subnets[0].Prefix.Bits())
	return model.Attachment{TaskID: s.last.String(), ContainerID: containerID, Network: Network, Addrs: []netip.Prefix{addr}}, nil
}

// DetachNetwork implements overlay.Swarm.
func (s *Swarm) DetachNetwork(_ context.Context, taskID string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.attached, taskID)
	return nil
}

// LeaseOwn implements overlay.Swarm.
func (s *Swarm) LeaseOwn(ctx context.Context, networkID string) (model.Attachment, error) {
	return s.AttachNetwork(ctx, "", networkID, nil)
}

// GetNetworks implements overlay.Swarm.
func (s *Swarm) GetNetworks(context.Context) ([]network.Inspect, error) {
	return []network.Inspect{{ID: Network.ID, Name: Network.Name, Attachable: true}}, nil
}

// Addrs implements overlay.Swarm.
func (s *Swarm) Addrs() (listen, advertise netip.AddrPort, dataPath netip.Addr) {
	own := netip.AddrPortFrom(s.addr, config.DefaultSwarmPort)
	return own, own, s.addr
}

// Moved implements overlay.Swarm.
func (s *Swarm) Moved() (now netip.Addr, moved bool) { return s.addr, false }

// Credentials implements overlay.Swarm.
func (s *Swarm) Credentials() (crypto.Credentials, error) {
	return crypto.Credentials{}, errors.New("this swarm has no certificates")
}

// loneManager has the constant answers of a manager without other nodes, services and guests. It implements overlay.Host,
// and a part of overlay.Swarm.
type loneManager struct{}

func (loneManager) NodeID() string                                { return "node1" }
func (loneManager) IsManager() bool                               { return true }
func (loneManager) HasLeader() bool                               { return true }
func (loneManager) HasWorkerRole() bool                           { return false }
func (loneManager) ChoseAddr() bool                               { return true }
func (loneManager) DataPathPort() uint16                          { return config.DefaultDataPathPort }
func (loneManager) Remotes() []string                             { return nil }
func (loneManager) Entry() string                                 { return "" }
func (loneManager) EntryLeadsTo(netip.Addr)                       {}
func (loneManager) AdvertisedName() string                        { return "" }
func (loneManager) Offline() bool                                 { return false }
func (loneManager) ManagerError() error                           { return nil }
func (loneManager) Changed() <-chan struct{}                      { return nil }
func (loneManager) CertificateProblem() (cause, remedy string)    { return "", "" }
func (loneManager) InvitationNames() []string                     { return nil }
func (loneManager) PeerRestarted(*directory.Snapshot, netip.Addr) {}
func (loneManager) TakeTLS(conn net.Conn) net.Conn                { return conn }

func (loneManager) GetNodes(swarmbackend.NodeListOptions) ([]swarm.Node, error) { return nil, nil }
func (loneManager) StoreVersion() (index uint64, leader, ok bool)               { return 0, false, false }
func (loneManager) FollowPolicy(context.Context, func(*policy.Change))          {}

func (loneManager) ServiceNetwork(context.Context, string, string) (string, error) { return "", nil }

func (loneManager) GetServices(swarmbackend.ServiceListOptions) ([]swarm.Service, error) {
	return nil, nil
}
