package access

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/disk/jsonfile"
	"github.com/ovnd/ovnd/internal/disk/stall"
	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy"
	"github.com/ovnd/ovnd/internal/wakeup"
)

/* From a manager's messages to a node's decisions

A manager sends the whole policy once, then its changes, and empty messages as heartbeats. The switch asks for decisions
while it forwards packets, so a decision must not wait for a manager, for the disk or for the indexing of a new policy.
The enforcer therefore has the policy in three forms:

	state   the sum of all messages; receive updates it under the lock, and wakes Run
	view    an immutable, indexed copy; Run replaces it, and decisions load it without a lock
	file    a copy on disk, which Run writes last; a restarted node enforces it until a manager answers

Run builds one view for all messages that have arrived since its last pass. Two times say how far it is. heard is the
arrival of the last message, and applied is the arrival of the last message that the view includes. They are equal if
the view is current.

A service without rules accepts every connection. So simply enforcing the last message would open a protected service
whenever the node's knowledge has a gap. The enforcer must fail closed in each such case:

	a task arrives before its service's rules     Await delays the task
	a service is removed while its tasks run      view.removed keeps the service's last policy
	the node connects to a manager that lags      checkVersion refuses the older state
	no manager answers                            the last view stays in force
	the file cannot be read at the start          view.damaged blocks connections to tasks until a manager answers
	the file cannot be replaced                   save tries to empty it, so that the next start finds it damaged

New rules also apply to open connections: Run makes the switch review its flows, and calls Changed for the connections
that bypass the switch. */

// deliveryTime is how long a change of the store takes at most to reach a node that follows a manager.
const deliveryTime = 2 * time.Second

// A Switch is the data plane: *dataplane.Switch, which documents the methods.
type Switch interface {
	SetRules(networkID string, addr netip.Addr, rules firewall.Rules)
	ReviewFlows()
}

// An Enforcer gives the ports of a node's switch their rules. All methods are safe for concurrent use.
type Enforcer struct {
	sw       Switch
	networks *directory.Store
	file     string // empty: the policy is not saved
	changed  func()
	started  time.Time
	view     atomic.Pointer[view]
	outdated chan struct{} // has an element if view lacks changes of state

	mu      sync.Mutex
	state   policy.Change // all changes so far
	heard   time.Time     // when a manager last confirmed state
	applied time.Time     // the value of heard up to which view is current
	news    chan struct{} // closed and replaced when applied changes
	lost    error         // why no manager sends changes; nil: one does
	saved   bool          // the file is needed: it existed at the start, or there have been rules since
	saveErr error
	ports   map[portAddr]*port
}

// A view is the immutable state from which decisions are made.
type view struct {
	policy   *policy.Policy
	hasRules bool
	heard    bool // the policy is from a manager, and not from the file
	// damaged means that the node had rules and lost them. No task accepts connections until a manager answers.
	damaged bool
	// removed has the last policy of each removed service whose tasks still run.
	removed map[string]*policy.Policy
	ports   map[portAddr]*portRules // those with rules
	// headerPorts has the PROXY protocol ports of the node's tasks, by service ID.
	headerPorts map[string][]*HeaderPorts
	// replaced is closed when a view has another policy.
	replaced chan struct{}
}

// policyOf returns the policy that knows a service, or nil.
func (v *view) policyOf(serviceID string) *policy.Policy {
	if v.policy.Service(serviceID) != nil {
		return v.policy
	}
	return v.removed[serviceID]
}

// service returns the last known state of a service, or nil.
func (v *view) service(id string) *policy.Service {
	if p := v.policyOf(id); p != nil {
		return p.Service(id)
	}
	return nil
}

// NewEnforcer returns an enforcer with the policy that an earlier run has saved in file. If file is "", the policy is
// neither loaded nor saved. changed is called after each change that may forbid open connections, so that the caller can
// check the connections that bypass the switch.
func NewEnforcer(sw Switch, networks *directory.Store, file string, changed func(), log *slog.Logger) *Enforcer {
	state, err := load(file)
	if err != nil {
		log.Error("cannot load the rules of services: their tasks accept no connections until a manager answers", "error", err)
	}
	hasFile := err != nil || state.Reset
	e := &Enforcer{
		sw: sw, networks: networks, file: file, changed: changed, outdated: make(chan struct{}, 1), news: make(chan struct{}),
		started: time.Now(), state: state, saved: hasFile, ports: make(map[portAddr]*port),
	}
	e.view.Store(&view{policy: policy.New(state.State), hasRules: err != nil || state.HasRules(), damaged: err != nil, replaced: make(chan struct{})})
	return e
}

// load returns the saved state, with Reset set. If the file does not exist, it returns the zero state and no error.
func load(file string) (policy.Change, error) {
	var saved, state policy.Change
	if err := jsonfile.Read(file, &saved); errors.Is(err, fs.ErrNotExist) {
		return state, nil
	} else if err != nil {
		return state, err
	}
	state.Reset, state.Version = true, saved.Version
	state.Apply(saved.State)
	return state, nil
}

// Policy returns the current policy.
func (e *Enforcer) Policy() *policy.Policy { return e.view.Load().policy }

// CurrentServices returns the swarm's services, or why no manager keeps them current.
func (e *Enforcer) CurrentServices() ([]*policy.Service, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.lost != nil || e.heard.IsZero() {
		return nil, errors.New("no manager with a quorum answers")
	}
	return slices.Collect(maps.Values(e.state.Services)), nil
}

// checkVersion refuses a manager's state if it is older than the node's. The leader is always right: a restored backup has
// earlier versions.
func (e *Enforcer) checkVersion(c *policy.Change) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	if c.Reset && !c.Leader && c.Version < e.state.Version {
		return fmt.Errorf("the manager has version %d of the rules, and this node has %d", c.Version, e.state.Version)
	}
	return nil
}

// receive adds a manager's message to the state, and wakes Run if there is work. It returns an error if the manager
// lags.
func (e *Enforcer) receive(c *policy.Change) error {
	if err := e.checkVersion(c); err != nil {
		return err
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if c.Reset {
		e.state = policy.Change{Reset: true}
	}
	e.state.Apply(c.State)
	viewWasCurrent := e.applied.Equal(e.heard)
	isHeartbeat := !c.Reset && c.Empty()
	e.state.Version, e.heard, e.lost = c.Version, time.Now(), nil
	// A heartbeat needs no new view. But after a failed save it wakes Run, which tries again.
	if viewWasCurrent && isHeartbeat && e.saveErr == nil {
		e.confirmLocked(e.heard)
	} else {
		wakeup.Signal(e.outdated)
	}
	return nil
}

// lose records why no manager sends changes. The rules stay in force.
func (e *Enforcer) lose(why error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.lost = why
}

// confirmLocked records that the view has all messages up to the time heard, and wakes the callers of Await.
func (e *Enforcer) confirmLocked(heard time.Time) {
	e.applied = heard
	close(e.news)
	e.news = make(chan struct{})
}

// Run applies and saves changes until ctx ends.
func (e *Enforcer) Run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-e.outdated:
		}
		began := time.Now()
		state := e.apply()
		e.changed()
		e.save(state)
		// The pause keeps constant changes to a fifth of a CPU, as long as a pass takes at most 125 ms. It delays the
		// next change by no more than a quarter of deliveryTime.
		backoff.Sleep(ctx, min(4*time.Since(began), deliveryTime/4))
	}
}

// AllowsTCP reports whether the rules now allow a TCP connection to a sandbox of this node.
func (e *Enforcer) AllowsTCP(networkID string, from netip.Addr, to netip.AddrPort) bool {
	r := e.view.Load().ports[portAddr{networkID, to.Addr()}]
	flow := firewall.Flow{Protocol: encap.ProtocolTCP, Local: to, Remote: netip.AddrPortFrom(from, 0), Inbound: true}
	return r == nil || r.Decide(firewall.Query{Flow: flow}) == firewall.Allow
}

// apply makes the ports obey the current state, and returns a copy of it.
func (e *Enforcer) apply() policy.Change {
	e.mu.Lock()
	defer e.mu.Unlock()
	old := e.view.Load()
	next := &view{policy: policy.New(e.state.State), hasRules: e.state.HasRules(), heard: true, ports: old.ports, replaced: make(chan struct{})}
	next.policy.Succeed(old.policy, time.Now())
	next.removed = e.removedLocked(old, next.policy)
	for id, last := range next.removed {
		next.hasRules = next.hasRules || last.IsGuarded(id)
	}
	e.publishLocked(next, slices.Collect(maps.Keys(e.ports))...)
	close(old.replaced)
	if len(e.view.Load().ports) > 0 {
		e.sw.ReviewFlows()
	}
	e.confirmLocked(e.heard)
	return policy.Change{State: e.state.Clone(), Version: e.state.Version}
}

// removedLocked returns the last policy of each service that next lacks while ports or gossip still have it.
func (e *Enforcer) removedLocked(old *view, next *policy.Policy) map[string]*policy.Policy {
	removed := make(map[string]*policy.Policy)
	keep := func(id string) {
		if last := old.policyOf(id); last != nil && next.Service(id) == nil {
			removed[id] = last
		}
	}
	for _, p := range e.ports {
		for _, s := range p.services {
			keep(s.ID)
		}
	}
	for _, snap := range e.networks.Networks() {
		for id := range snap.Services.All() {
			keep(id)
		}
	}
	return removed
}

// save writes the state to the file. A swarm that never had rules needs no file. Once there is a file, a state without
// rules is written too, or the next start would bring the old rules back.
func (e *Enforcer) save(state policy.Change) {
	e.mu.Lock()
	e.saved = e.saved || state.HasRules()
	needed := e.saved && e.file != ""
	e.mu.Unlock()
	if !needed {
		return
	}
	err := jsonfile.Update(e.file, state, stall.Patience)
	if errors.Is(err, stall.ErrStalled) {
		err = nil // the write goes on, and new rules must not wait for it
	}
	if err != nil {
		_ = os.Truncate(e.file, 0) // the next run must not take older rules for the current ones
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.saveErr = err
}

// Egress returns the outside hosts that a service may reach. It returns nil if no manager has sent them since this
// process started.
func (e *Enforcer) Egress(serviceID string) *policy.Egress {
	v := e.view.Load()
	if s := v.policy.Service(serviceID); s != nil && v.heard {
		return s.Egress
	}
	return nil
}

// IPv6 returns whether a service's tasks may have IPv6, or nil if that is unknown.
func (e *Enforcer) IPv6(serviceID string) *bool { return e.current(serviceID).IPv6 }

// Balance returns the balance of a service, or nil if it is unknown.
func (e *Enforcer) Balance(serviceID string) *directory.Balance { return e.current(serviceID).Balance }

// StableSlots reports whether a service has the label ovnd.slots=stable. It returns nil if that is unknown.
func (e *Enforcer) StableSlots(serviceID string) *bool { return e.current(serviceID).StableSlots }

// current returns a service's current state from a manager, or the zero value if no manager is sending changes.
func (e *Enforcer) current(serviceID string) policy.Service {
	v := e.view.Load()
	if s := v.policy.Service(serviceID); s != nil && v.heard && e.Health().Lost == nil {
		return *s
	}
	return policy.Service{}
}

// Await waits until the node's rules and allowed hosts for a service are at least as new as labels, which are the
// service's labels as a task has got them. It returns at once if the labels enforce neither, and returns an error if
// ctx ends first.
func (e *Enforcer) Await(ctx context.Context, serviceID string, labels map[string]string) error {
	rules, egress := policy.Enforced(labels), policy.EgressOf(labels)
	// The service may have changed again, so that its rules never equal the labels. But the labels were in the store
	// before this call, so a view that a manager has confirmed after deliveredBy cannot be older.
	deliveredBy := time.Now().Add(deliveryTime)
	for len(rules) > 0 || egress.Enforced() {
		e.mu.Lock()
		s, applied, news := e.Policy().Service(serviceID), e.applied, e.news
		e.mu.Unlock()
		if s != nil {
			sameEgress := s.Egress == nil || *s.Egress == egress
			same := sameEgress && maps.Equal(s.Labels, rules)
			if same || applied.After(deliveredBy) {
				break
			}
		}
		select {
		case <-news:
		case <-ctx.Done():
			return errors.Join(errors.New("the service has rules, and no manager has sent them: check that a manager runs this version of ovnd"), e.Health().Lost)
		}
	}
	return nil
}

// Health says what keeps a node from having the current rules.
type Health struct {
	HasRules bool          // the swarm has some, as far as the node knows
	Damaged  bool          // the saved ones are lost
	Lost     error         // why no manager sends changes; nil: one does
	Silence  time.Duration // since one last did
	NotSaved error
}

// Health returns the enforcer's health.
func (e *Enforcer) Health() Health {
	e.mu.Lock()
	defer e.mu.Unlock()
	v := e.view.Load()
	return Health{HasRules: v.hasRules, Damaged: v.damaged, Lost: e.lost, Silence: time.Since(e.heard), NotSaved: e.saveErr}
}
