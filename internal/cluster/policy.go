package cluster

import (
	"cmp"
	"context"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/state"
	"github.com/moby/swarmkit/v2/manager/state/raft"
	"github.com/moby/swarmkit/v2/manager/state/store"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/policy"
)

// maxEventsAtOnce limits the events of the store that one change of the policy sums up.
const maxEventsAtOnce = 1000

// StoreVersion returns the index in raft's log that this manager has applied, and whether it is the leader.
// ok is false if its copy of the store may be outdated.
func (g *guestStore) StoreVersion() (index uint64, leader, ok bool) {
	node := g.raftNode()
	if node == nil || !g.HasLeader() {
		return 0, false, false
	}
	return node.Status().Applied, node.ReadyForProposals(), true
}

// FollowPolicy reports the swarm's policy and its changes while this node is a manager, and nil when it no longer
// is one, until ctx ends. report must not block.
func (g *guestStore) FollowPolicy(ctx context.Context, report func(*policy.Change)) {
	g.whileStore(ctx, func(node *raft.Node) {
		defer report(nil)
		for delay := backoff.New(storeDelay, time.Second/4); !g.caughtUp(node); {
			if g.raftNode() != node || !backoff.Sleep(ctx, delay.Next()) {
				return
			}
		}
		g.followPolicy(ctx, node, report)
	})
}

// caughtUp reports whether a manager that has started has applied its log.
func (g *guestStore) caughtUp(node *raft.Node) bool {
	if !g.HasLeader() {
		return false
	}
	status := node.Status()
	return status.Applied >= status.Commit && (status.Lead != status.ID || node.ReadyForProposals())
}

func (g *guestStore) followPolicy(ctx context.Context, node *raft.Node, report func(*policy.Change)) {
	s := node.MemoryStore()
	events, cancel := state.Watch(s.WatchQueue(),
		swarmapi.EventCreateService{}, swarmapi.EventUpdateService{}, swarmapi.EventDeleteService{},
		swarmapi.EventCreateTask{}, swarmapi.EventUpdateTask{}, swarmapi.EventDeleteTask{},
		swarmapi.EventCreateNode{}, swarmapi.EventUpdateNode{}, swarmapi.EventDeleteNode{}, swarmapi.EventUpdateNetwork{},
		swarmapi.EventCreateResource{}, swarmapi.EventUpdateResource{}, swarmapi.EventDeleteResource{})
	defer cancel()
	r := &policyReader{host: g.host}
	s.View(r.readAll)
	report(&policy.Change{Reset: true, State: r.take()})
	for {
		_, changed := g.current()
		if g.raftNode() != node {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
			continue
		case ev := <-events:
			r.note(ev)
		case now := <-r.nextExpiry():
			r.expireDeleted(now)
		}
		for more, n := true, 0; more && n < maxEventsAtOnce; n++ {
			select {
			case ev := <-events:
				r.note(ev)
			default:
				more = false
			}
		}
		s.View(r.readNoted)
		if change := r.take(); !change.Empty() {
			report(&policy.Change{State: change})
		}
	}
}

// A policyReader derives the policy from the store. An event costs the reading of its object, or of a service with its
// tasks, unless it changes which networks have rules.
type policyReader struct {
	host   Host
	state  policy.State
	change policy.State // since the last take

	protected map[string][]string // the networks of each service that has rules, by its ID
	networks  map[string]bool     // all of those
	guests    guestOwners
	deleted   map[string]deletedTask // by ID

	// Objects that events have named since the last read.
	services, tasks, nodes []string
	guestEvents            []any // of records and leases
}

func (r *policyReader) take() policy.State {
	change := r.change
	r.change = policy.State{}
	return change
}

func (r *policyReader) note(ev any) {
	switch ev := ev.(type) {
	case swarmapi.EventCreateService:
		r.noteService(ev, ev.Service)
	case swarmapi.EventUpdateService:
		r.noteService(ev, ev.Service)
	case swarmapi.EventDeleteService:
		r.noteService(ev, ev.Service)
	case swarmapi.EventCreateTask:
		r.tasks = append(r.tasks, ev.Task.ID)
		r.noteVersionOf(ev.Task)
	case swarmapi.EventUpdateTask:
		r.tasks = append(r.tasks, ev.Task.ID)
	case swarmapi.EventDeleteTask:
		r.tasks = append(r.tasks, ev.Task.ID)
		r.noteDeleted(ev.Task)
	case swarmapi.EventCreateNode:
		r.nodes = append(r.nodes, ev.Node.ID)
	case swarmapi.EventUpdateNode:
		r.nodes = append(r.nodes, ev.Node.ID)
	case swarmapi.EventDeleteNode:
		r.nodes = append(r.nodes, ev.Node.ID)
	case swarmapi.EventUpdateNetwork: // it has got its subnets
		r.services = slices.AppendSeq(r.services, maps.Keys(r.protected))
	default:
		r.guestEvents = append(r.guestEvents, ev)
	}
}

func (r *policyReader) noteService(ev any, s *swarmapi.Service) {
	if isLease(s) {
		r.guestEvents = append(r.guestEvents, ev)
	} else {
		r.services = append(r.services, s.ID)
	}
}

func (r *policyReader) readAll(tx store.ReadTx) {
	r.protected = make(map[string][]string)
	services, _ := store.FindServices(tx, store.ByRuntime("container")) // it fails only for other selectors
	for _, s := range services {
		r.services = append(r.services, s.ID)
	}
	r.readNoted(tx)
}

// readNoted reads the objects that events have named.
func (r *policyReader) readNoted(tx store.ReadTx) {
	for _, id := range r.services {
		r.setService(tx, id)
	}
	if len(r.services) > 0 && r.updateNetworks() {
		r.noteAllOwners(tx)
	}
	if len(r.networks)+len(r.state.Owners) > 0 {
		r.readOwners(tx)
	}
	r.services, r.tasks, r.nodes, r.guestEvents = nil, nil, nil, nil
}

func (r *policyReader) setService(tx store.ReadTx, id string) {
	var now *policy.Service
	delete(r.protected, id)
	if s := store.GetService(tx, id); s != nil && s.Spec.Task.GetContainer() != nil {
		now = spec.PolicyOf(s, func() ([]*swarmapi.Network, error) { return store.FindNetworks(tx, store.All) })
		now.SpecVersions = labelledVersions(tx, s)
		if len(now.Rules()) > 0 {
			r.protected[id] = spec.NetworksOf(s)
		}
	}
	if !reflect.DeepEqual(now, r.state.Services[id]) {
		r.record(policy.State{Services: map[string]*policy.Service{id: now}})
	}
}

func (r *policyReader) record(change policy.State) {
	r.state.Apply(change)
	r.change.Merge(change)
}

// updateNetworks reports whether the networks with rules have changed.
func (r *policyReader) updateNetworks() bool {
	was := r.networks
	r.networks = make(map[string]bool, len(was))
	for _, ids := range r.protected {
		for _, id := range ids {
			r.networks[id] = true
		}
	}
	return !maps.Equal(was, r.networks)
}

func (r *policyReader) noteAllOwners(tx store.ReadTx) {
	tasks, _ := store.FindTasks(tx, store.All) // these fail only for other selectors
	for _, t := range tasks {
		r.tasks = append(r.tasks, t.ID)
	}
	nodes, _ := store.FindNodes(tx, store.All)
	for _, n := range nodes {
		r.nodes = append(r.nodes, n.ID)
	}
	r.guests.records = nil
}

func (r *policyReader) readOwners(tx store.ReadTx) {
	for _, id := range r.tasks {
		r.setOwner(id, spec.OwnerOfTask(cmp.Or(store.GetTask(tx, id), r.deleted[id].Task)))
	}
	for _, id := range r.nodes {
		r.setOwner(id, spec.OwnerOfNode(store.GetNode(tx, id)))
	}
	if r.guests.records == nil || len(r.guestEvents) > 0 {
		r.readGuests(tx)
	}
}

// guestOwners has a copy of the records and leases, because the store makes a deep copy of each object that is read.
type guestOwners struct {
	records map[string]model.Record // nil: all have to be read again
	leases  map[string]model.Lease
	owners  map[string]*policy.Owner // of the leases

	// Buffers for the values of those maps.
	recordList []model.Record
	leaseList  []model.Lease
}

func (g *guestOwners) apply(c model.StoreChange) {
	for _, rec := range c.Records {
		if g.records[rec.ID] = rec; c.Removed {
			delete(g.records, rec.ID)
		}
	}
	for _, l := range c.Leases {
		if g.leases[l.ID] = l; c.Removed {
			delete(g.leases, l.ID)
		}
	}
}

func (r *policyReader) readGuests(tx store.ReadTx) {
	g, all := &r.guests, r.guests.records == nil
	if all {
		g.records, g.leases = make(map[string]model.Record), make(map[string]model.Lease)
		g.apply(model.StoreChange{Records: readRecords(tx), Leases: readLeases(tx)})
	}
	for _, ev := range r.guestEvents {
		g.apply(changeOf(tx, ev))
	}
	was := g.owners
	g.recordList = slices.AppendSeq(g.recordList[:0], maps.Values(g.records))
	g.leaseList = slices.AppendSeq(g.leaseList[:0], maps.Values(g.leases))
	g.owners = r.host.LeaseOwners(g.recordList, g.leaseList)
	for id := range was {
		if g.owners[id] == nil {
			r.setOwner(id, nil)
		}
	}
	for id, o := range g.owners {
		if o != nil && (all || o != was[id]) {
			own := *o
			own.Addrs = maps.Clone(o.Addrs)
			r.setOwner(id, &own)
		}
	}
}

// setOwner records those addresses of an owner that are on networks with rules. o may be nil.
func (r *policyReader) setOwner(id string, o *policy.Owner) {
	if o != nil {
		maps.DeleteFunc(o.Addrs, func(networkID string, addr netip.Addr) bool { return !r.networks[networkID] || !addr.IsValid() })
		r.forgetFormerOwners(id, o)
		if len(o.Addrs) == 0 {
			o = nil
		}
	}
	if !reflect.DeepEqual(o, r.state.Owners[id]) {
		r.record(policy.State{Owners: map[string]*policy.Owner{id: o}})
	}
}
