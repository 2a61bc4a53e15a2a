package overlay

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// guestLeases holds the addresses that a guest has leased for its sandboxes and load balancers, and
// connects them to the switch. It is the guest's allocator and source. The manager limits the
// number of leases.
type guestLeases struct {
	log     *slog.Logger
	client  atomic.Pointer[guest.Client] // changes only while there is no lease
	changed chan struct{}                // has an element when client has changed
	sw      *dataplane.Switch
	store   *directory.Store
	lost    func(attachmentID string, reason error) // set before the first lease

	mu      sync.Mutex
	poller  wire.Poller              // the switch while it runs, which it does only once there is a sandbox
	byID    map[string]*guestLease   // by attachment
	used    map[string]*guestNetwork // by ID
	lastVNI encap.VNI
	version uint64 // of the latest snapshot
}

// A guestNetwork is a network on which the guest has leases, or which the switch has joined.
type guestNetwork struct {
	uplink stackWire
	mtu    int       // of interfaces
	vni    encap.VNI // only names the network to the switch: a guest does not learn the swarm's
	joined bool
	leases map[netip.Addr]*guestLease
}

// A guestLease is one address. The mutex of guestLeases guards record.
type guestLease struct {
	id       string
	endpoint *guest.Endpoint
	released chan struct{}
	record   *directory.Endpoint // nil until its port is connected

	naming    sync.Mutex // held while the manager is asked
	announced []string
	// unnamed are the sandbox's automatic names that the manager is not told of.
	unnamed []string
	refused string // its host name, if the manager has refused that
}

func newGuestLeases(o *Overlay, client *guest.Client, sw *dataplane.Switch) *guestLeases {
	g := &guestLeases{
		log: o.log, changed: make(chan struct{}, 1), sw: sw, store: o.Store,
		byID: make(map[string]*guestLease), used: make(map[string]*guestNetwork),
	}
	g.client.Store(client)
	for _, snap := range client.Store().Networks() {
		g.publishLocked(snap.ID)
	}
	return g
}

func (g *guestLeases) leases(string) bool { return true }

func (g *guestLeases) attach(ctx context.Context, req AttachRequest) (model.Attachment, error) {
	if req.IP.IsValid() {
		return model.Attachment{}, cerrdefs.ErrInvalidArgument.WithMessage("a guest cannot choose its address: leave --ip out")
	}
	att, err := g.leaseBy(ctx, req.Target, (*guest.Client).AttachMulticast)
	if err != nil {
		return att, err
	}
	att.ContainerID = req.SandboxID
	if err := g.find(att.TaskID).name(ctx, req); err != nil {
		return model.Attachment{}, errors.Join(fmt.Errorf("network %s: %w", att.Network.Name, err), g.detach(ctx, att.TaskID))
	}
	return att, nil
}

// setPoller sets who reads the datagrams of the client, and of those that follow it.
func (g *guestLeases) setPoller(p wire.Poller) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.poller = p
	g.client.Load().SetPoller(p)
}

func (g *guestLeases) lease(ctx context.Context, target string) (model.Attachment, error) {
	return g.leaseBy(ctx, target, (*guest.Client).Attach)
}

func (g *guestLeases) leaseBy(ctx context.Context, target string, attach func(*guest.Client, context.Context, string) (*guest.Endpoint, error)) (model.Attachment, error) {
	client := g.client.Load()
	snap, err := client.Network(ctx, target)
	if err != nil {
		return model.Attachment{}, err
	}
	ep, err := attach(client, ctx, snap.ID)
	if err != nil {
		return model.Attachment{}, err
	}
	l := &guestLease{id: model.NewID(), endpoint: ep, released: make(chan struct{})}
	if err := g.add(client, l); err != nil {
		ep.Close()
		return model.Attachment{}, err
	}
	go g.watch(l)
	return model.Attachment{TaskID: l.id, Addrs: []netip.Prefix{ep.Addr()}, Network: model.Network{
		ID: snap.ID, Name: snap.Name, VNI: snap.VNI, Subnets: snap.Subnets, Options: snap.Options, Labels: snap.Labels,
		Internal: snap.Internal, Attachable: true, Created: snap.Created,
	}}, nil
}

// add registers a lease and delivers its packets to the network's uplink, which the first lease creates.
func (g *guestLeases) add(client *guest.Client, l *guestLease) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if client != g.client.Load() {
		return cerrdefs.ErrUnavailable.WithMessage("the guest has just changed its invitation: try again")
	}
	id := l.endpoint.NetworkID()
	n := g.used[id]
	if n == nil {
		g.lastVNI++
		n = &guestNetwork{mtu: l.endpoint.MTU(), vni: g.lastVNI, leases: make(map[netip.Addr]*guestLease)}
		err := n.uplink.connect(g.sw, dataplane.StackPortConfig{
			NetworkID: id, EndpointID: "uplink-" + id, Name: "uplink", MTU: n.mtu, Hub: true,
			Deliver: func(frame []byte, _ int) { client.Send([][]byte{frame}) }, Batch: client,
		})
		if err != nil {
			return err
		}
		g.used[id] = n
	}
	g.byID[l.id] = l
	addr := l.endpoint.Addr().Addr()
	n.leases[addr] = l
	l.endpoint.SetDeliver(func(frame []byte, _ int) {
		if inner, ok := wire.UnwrapCopy(frame); ok {
			n.uplink.sendCopy(addr, inner)
		} else {
			n.uplink.send([][]byte{frame})
		}
	})
	return nil
}

// watch reports the loss of a lease.
func (g *guestLeases) watch(l *guestLease) {
	select {
	case <-l.released:
	case <-l.endpoint.Done():
		if g.find(l.id) != nil {
			g.lost(l.id, l.endpoint.Err())
		}
	}
}

func (g *guestLeases) find(attachmentID string) *guestLease {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.byID[attachmentID]
}

func (g *guestLeases) detach(_ context.Context, attachmentID string) error {
	if l := g.remove(attachmentID); l != nil {
		close(l.released)
		l.endpoint.Close()
	}
	return nil
}

// remove unregisters a lease and returns it, or nil if there is none.
func (g *guestLeases) remove(attachmentID string) *guestLease {
	g.mu.Lock()
	defer g.mu.Unlock()
	l := g.byID[attachmentID]
	if l == nil {
		return nil
	}
	delete(g.byID, attachmentID)
	id, addr := l.endpoint.NetworkID(), l.endpoint.Addr().Addr()
	if n := g.used[id]; n != nil && n.leases[addr] == l { // a lost address may have been leased again
		delete(n.leases, addr)
		g.tidyLocked(id, n)
	}
	return l
}

// tidyLocked closes the uplink of a network that is no longer used, and publishes the network.
func (g *guestLeases) tidyLocked(id string, n *guestNetwork) {
	if !n.joined && len(n.leases) == 0 {
		delete(g.used, id)
		if err := n.uplink.close(); err != nil {
			g.log.Warn("cannot close an uplink", "network", id, "error", err)
		}
	}
	g.publishLocked(id)
}

// name announces the first names of a sandbox. Its ID is not worth a round trip, and its host name must not
// keep it from starting.
func (l *guestLease) name(ctx context.Context, req AttachRequest) error {
	l.naming.Lock()
	defer l.naming.Unlock()
	l.unnamed = []string{req.SandboxID[:12]}
	if req.Hostname == "" || slices.Contains(req.Names, req.Hostname) {
		return l.announceLocked(ctx, req.Names)
	}
	if !strings.Contains(req.Hostname, ".") {
		if l.announceLocked(ctx, append(slices.Clone(req.Names), req.Hostname)) == nil {
			return nil
		}
		l.refused = req.Hostname
	}
	l.unnamed = append(l.unnamed, req.Hostname)
	return l.announceLocked(ctx, req.Names)
}

// rename announces the names of an endpoint's record, and removes a refused host name from the record.
func (l *guestLease) rename(ctx context.Context, ep *directory.Endpoint) error {
	l.naming.Lock()
	defer l.naming.Unlock()
	ep.TaskAliases = slices.DeleteFunc(slices.Clone(ep.TaskAliases), func(name string) bool {
		return name == l.refused || directory.ParseComposeAlias(name).IsValid() // a guest's names have no dots
	})
	return l.announceLocked(ctx, append([]string{ep.Name}, ep.TaskAliases...))
}

// announceLocked tells the manager of the names, unless it knows them.
func (l *guestLease) announceLocked(ctx context.Context, names []string) error {
	names = slices.Compact(slices.Sorted(slices.Values(names)))
	names = slices.DeleteFunc(names, func(name string) bool { return slices.Contains(l.unnamed, name) })
	if slices.Equal(names, l.announced) {
		return nil
	}
	if err := l.endpoint.Announce(ctx, names...); err != nil && !errors.Is(err, guest.ErrUnnamed) {
		return err
	}
	l.announced = names
	return nil
}
