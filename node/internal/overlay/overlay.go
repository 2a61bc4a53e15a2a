package overlay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"sync/atomic"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/v2/daemon/server/swarmbackend"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/discovery/resolver"
	"github.com/ovnd/ovnd/internal/cluster"
	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/jsonfile"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/nattraversal/relay"
	"github.com/ovnd/ovnd/internal/policy/access"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/netstack"
	"github.com/ovnd/ovnd/node/config"
)

// detachTimeout bounds one request to release an address.
const detachTimeout = 5 * time.Second

// ErrLeftSwarm reports that the node left its swarm during a call.
var ErrLeftSwarm = errors.New("the node left its swarm meanwhile")

// ErrNoSwarm reports that a call needs a swarm.
var ErrNoSwarm = cerrdefs.ErrUnavailable.WithMessage(`this node is not part of a swarm: "ovnd swarm init" or "ovnd swarm join" first`)

// ResolvConfPath is the machine's file.
const ResolvConfPath = "/etc/resolv.conf"

// A Swarm is the control plane: *cluster.Cluster, which documents the methods.
type Swarm interface {
	Control
	Leaser
	access.Store

	NodeID() string
	IsManager() bool
	HasLeader() bool
	Credentials() (crypto.Credentials, error)
	Addrs() (listen, advertise netip.AddrPort, dataPath netip.Addr)
	ChoseAddr() bool
	DataPathPort() uint16
	Remotes() []string
	GetNodes(swarmbackend.NodeListOptions) ([]swarm.Node, error)
	GetServices(swarmbackend.ServiceListOptions) ([]swarm.Service, error)

	GetNetworks(ctx context.Context) ([]network.Inspect, error)
	AttachNetwork(ctx context.Context, containerID, target string, addrs []string) (model.Attachment, error)
	DetachNetwork(ctx context.Context, taskID string) error
}

// A Host is the node in which a membership runs.
type Host interface {
	// InvitationNames returns the names of the swarm's invitations, on a manager.
	InvitationNames() []string
	// TakeTLS serves a TLS connection to the gossip port and returns nil, or else returns the connection unread.
	TakeTLS(net.Conn) net.Conn
	// PeerRestarted is called when the node with a VTEP runs in a new process, for each network that it is on. before is
	// the last snapshot without that process. It must not block.
	PeerRestarted(before *directory.Snapshot, vtep netip.Addr)
}

// An Overlay is the part of a node's networks that outlives its memberships of swarms.
type Overlay struct {
	Store    *directory.Store
	Local    *LocalNetworks     // the node's own networks
	Names    *resolver.Server   // answers for the names in Store
	HostConf *resolver.HostConf // the machine's resolv.conf
	// Swarm is nil on a guest. A member sets it before it uses the Overlay, and cannot give it to Open, because the control
	// plane needs the tasks, which need the Overlay.
	Swarm    Swarm
	FlowFile string          // see [dataplane.Config]; set it before the first membership
	Flows    *flowlog.Log    // likewise; nil: connections are not logged
	Meters   *flowlog.Meters // set it with Flows
	// ProxyDrops counts the datagrams that the node's proxies and forwards drop.
	ProxyDrops drops.Counters
	// HostPorts are the ports of the machine that services and containers have asked for.
	HostPorts netstack.HostPorts

	addrs       allocator
	log         *slog.Logger
	cfg         *config.Config
	seal        directory.SealMode
	stateDir    string
	sockets     localSockets
	allServices atomic.Pointer[[]cluster.ServiceNames] // of the swarm, on a manager
	feed        atomic.Pointer[access.Feed]            // of the membership; nil: there is none
	relay       atomic.Pointer[relay.Relay]            // of the membership; nil: there is none
}

// Open loads the node's own networks from its state directory.
func Open(cfg *config.Config, stateDir string, events *model.EventLog) (*Overlay, error) {
	seal, err := directory.ParseSealMode(cfg.Seal)
	if err != nil {
		return nil, fmt.Errorf("--seal %w", err)
	}
	o := &Overlay{Store: directory.NewStore(), log: cfg.Log, cfg: cfg, seal: seal, stateDir: stateDir}
	o.addrs = swarmAllocator{o}
	o.HostConf = resolver.NewHostConf(ResolvConfPath, o.log)
	o.HostConf.Original = sandbox.OriginalResolv
	o.Names = resolver.New(resolver.Config{
		Store: o.Store, Upstreams: o.HostConf.Upstreams, Search: o.HostConf.Search, Options: o.HostConf.Options,
		LocalDomain: o.HostConf.LocalDomain, Hosts: resolver.NewHostsFile("/etc/hosts", o.log), Log: o.log,
	})
	o.Local, err = openLocalNetworks(o.Store, events, statedir.LocalNetworks.In(stateDir), o.takenSubnets)
	return o, err
}

// ReleaseAddress gives the address of an attachment back to the swarm.
func (o *Overlay) ReleaseAddress(taskID string) error {
	ctx, cancel := context.WithTimeout(context.Background(), detachTimeout)
	defer cancel()
	return o.addrs.detach(ctx, taskID)
}

// ForgetSwarm removes the keys and peers of a swarm that the node has left.
func (o *Overlay) ForgetSwarm() error {
	return statedir.Discovery.Clear(o.gossipDir(), atomicfile.Remove)
}

// gossipDir is the directory for the keys and the last peers of the node's swarm.
func (o *Overlay) gossipDir() string { return statedir.Discovery.In(o.stateDir) }

// bridgeFile keeps the subnet of the gateway bridge.
func (o *Overlay) bridgeFile() string { return statedir.Bridge.In(o.stateDir) }

// takenSubnets returns the subnets of the gateway bridge and of the swarm's networks on this node, and the
// machine's routes.
func (o *Overlay) takenSubnets() (used, routes []netip.Prefix) {
	var bridge netip.Prefix
	if jsonfile.Load(o.bridgeFile(), &bridge) == nil && bridge.IsValid() {
		used = append(used, bridge)
	}
	for _, snap := range o.Store.Networks() {
		for _, s := range snap.Subnets {
			used = append(used, s.Prefix)
		}
	}
	return used, o.machineRoutes()
}

// gossipPort returns the port of gossip, which is the same on all nodes of a swarm.
func (o *Overlay) gossipPort() uint16 { return cmp.Or(o.cfg.Test.GossipPort, config.DefaultGossipPort) }
