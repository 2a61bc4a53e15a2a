package workload

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
	"github.com/ovnd/ovnd/node/internal/overlay"
	"github.com/ovnd/ovnd/node/internal/workload/localhost"
)

const (
	// announceTimeout is how long the command of `ovnd test` waits for gossip to announce the tasks of
	// other nodes. announceInterval is the time between two checks.
	announceTimeout  = 5 * time.Second
	announceInterval = 2 * time.Millisecond
)

// A testCommand is the command of `ovnd test`, in whose namespace the published ports listen. It implements
// localhost.Namespace.
type testCommand struct {
	*Task

	// joining guards joined, and is held while the command joins or leaves a network.
	joining sync.Mutex
	joined  map[string][]context.Context // by network ID: the ports for which the command has joined it
}

var _ localhost.Namespace = (*testCommand)(nil)

// serveTest opens the published ports in the namespace of a held command, and then starts the command. It
// returns when that has ended.
func (r *Runner) serveTest(t *Task) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go func() {
		<-t.ended
		cancel()
	}()
	c := &testCommand{Task: t, joined: make(map[string][]context.Context)}
	r.localhost.Enter(c)
	defer r.localhost.Leave()
	defer c.followFaults()()
	var start sync.Once
	r.swarm.WatchRunning(ctx, func(running model.RunningTasks) {
		r.localhost.SetServices(running.Ports)
		start.Do(func() {
			c.awaitAnnounced(ctx, running.Addrs)
			t.warn("start its command", t.initSession().Signal(unix.SIGCONT))
		})
	})
}

// awaitAnnounced waits until the node knows those of some addresses that are on the command's networks.
func (c *testCommand) awaitAnnounced(ctx context.Context, addrs []model.NetworkAddr) {
	ctx, cancel := context.WithTimeout(ctx, announceTimeout)
	defer cancel()
	isUnknown := func(a model.NetworkAddr) bool {
		snap := c.runner.cfg.Overlay.Store.Load(a.NetworkID)
		if snap == nil || !c.isOn(a) {
			return false
		}
		ep := snap.Endpoints.At(a.Addr)
		return ep == nil || ep.Pending
	}
	for slices.ContainsFunc(addrs, isUnknown) {
		if !backoff.Sleep(ctx, announceInterval) {
			return
		}
	}
}

// isOn reports whether the command has an interface on the network of an address.
func (c *testCommand) isOn(a model.NetworkAddr) bool {
	return slices.ContainsFunc(c.networkAddrs(), func(own model.NetworkAddr) bool { return own.NetworkID == a.NetworkID })
}

// networkAddrs returns the task's addresses, except that on the gateway bridge.
func (t *Task) networkAddrs() (addrs []model.NetworkAddr) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, in := range t.net.interfaces.attached() {
		addrs = append(addrs, model.NetworkAddr{NetworkID: in.NetworkID, Addr: in.addr()})
	}
	return addrs
}

// Socket implements localhost.Namespace.
func (c *testCommand) Socket(ctx context.Context, network string, family netip.Addr) (fd int, err error) {
	return c.initSession().NewSocket(ctx, network, family)
}

// RawSocket implements localhost.Namespace.
func (c *testCommand) RawSocket(ctx context.Context, family int) (fd int, err error) {
	return c.initSession().RawSocket(ctx, family)
}

// Dial implements localhost.Namespace. The connection is the command's own, so faults and rules apply to it. Only if
// the command cannot join any network of the server, or the server expects the PROXY protocol, the node connects instead.
func (c *testCommand) Dial(ctx, port context.Context, p model.PublishedPort) (net.Conn, error) {
	server, ok := c.reach(port, p.Servers)
	if ok && !c.mayTakeHeader(p) {
		return c.DialInside(ctx, p.Protocol.String(), netip.AddrPortFrom(server.Addr, p.Target))
	}
	errs := []error{overlay.ErrNotConnected}
	for _, server := range p.Servers {
		conn, err := c.dialAsNode(ctx, server, p.Port)
		if err == nil {
			return conn, nil
		}
		errs = append(errs, err)
	}
	return nil, errors.Join(errs...)
}

// mayTakeHeader reports whether a task behind a published port may expect the PROXY protocol.
func (c *testCommand) mayTakeHeader(p model.PublishedPort) bool {
	rules := c.currentMembership().Rules()
	return p.Protocol == directory.TCP && slices.ContainsFunc(p.Servers, func(server model.NetworkAddr) bool {
		return rules.MayTakeHeader(rules.ServiceAt(server.NetworkID, server.Addr))
	})
}

// dialAsNode connects from the node's own address on the server's network. A task that expects the PROXY protocol
// gets the header for a client on loopback.
func (c *testCommand) dialAsNode(ctx context.Context, server model.NetworkAddr, p directory.Port) (net.Conn, error) {
	m, loopback := c.currentMembership(), netip.AddrFrom4([4]byte{127, 0, 0, 1})
	header := func(to clientaddr.Backend) []byte {
		return m.Rules().HeaderFor(to, netip.AddrPortFrom(loopback, 0), netip.AddrPortFrom(loopback, p.Published))
	}
	if b, snap := m.IngressBalancer(); b != nil && snap != nil {
		for _, s := range snap.SortedServices() {
			if s.VIP == server.Addr {
				return b.DialService(ctx, s.ID, p, header)
			}
		}
	}
	conn, err := m.DialTask(ctx, p.Protocol.String(), netip.AddrPort{}, server.NetworkID, netip.AddrPortFrom(server.Addr, p.Target))
	if err != nil || p.Protocol != directory.TCP {
		return conn, err
	}
	return clientaddr.WriteHeader(conn, header(c.backendAt(server)))
}

// backendAt describes the task of this node that has an address. The result is zero if there is none.
func (c *testCommand) backendAt(server model.NetworkAddr) (b clientaddr.Backend) {
	for _, t := range c.runner.all() {
		if slices.Contains(t.networkAddrs(), server) && !t.hasEnded() {
			return t.target.backend()
		}
	}
	return b
}

// reach returns a server's address on a network of the command. If they share none, the command joins one for
// the life of port.
func (c *testCommand) reach(port context.Context, servers []model.NetworkAddr) (server model.NetworkAddr, ok bool) {
	c.joining.Lock()
	defer c.joining.Unlock()
	if i := slices.IndexFunc(servers, c.isOn); i >= 0 {
		if ports, isJoined := c.joined[servers[i].NetworkID]; isJoined && !slices.Contains(ports, port) {
			c.joined[servers[i].NetworkID] = append(ports, port)
		}
		return servers[i], true
	}
	for _, server := range servers {
		if port.Err() == nil && c.join(port, server) == nil {
			c.joined[server.NetworkID] = []context.Context{port}
			return server, true
		}
	}
	return server, false
}

func (c *testCommand) join(ctx context.Context, server model.NetworkAddr) error {
	ctx, cancel := context.WithTimeout(ctx, attachTimeout)
	defer cancel()
	if err := c.Connect(ctx, Network{Target: server.NetworkID}); err != nil {
		c.runner.log.Debug("the test's command cannot join a network", "network", server.NetworkID, "error", err)
		return err
	}
	return nil
}

// Closed implements localhost.Namespace. The command leaves the networks that it has joined for closed ports,
// so that they can be removed.
func (c *testCommand) Closed() {
	c.joining.Lock()
	defer c.joining.Unlock()
	for id, ports := range c.joined {
		c.joined[id] = slices.DeleteFunc(ports, func(port context.Context) bool { return port.Err() != nil })
		if len(c.joined[id]) == 0 {
			delete(c.joined, id)
			c.warn("leave a network", c.Disconnect(context.Background(), id))
		}
	}
}
