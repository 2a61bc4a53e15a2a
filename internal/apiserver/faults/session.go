package faults

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/v2/daemon/server/swarmbackend"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/apiserver/remote"
	"github.com/ovnd/ovnd/internal/policy/fault"
	"github.com/ovnd/ovnd/internal/text/printable"
)

const (
	// faultRenewal is how often a manager renews the leases of a fault, and looks for new nodes.
	faultRenewal = 500 * time.Millisecond
	// newNodeTimeout is how long a node that has joined may take to accept a fault, unless it runs an end.
	newNodeTimeout = 30 * time.Second
	// maxFaultNotices limits the messages that wait for a client. Later ones are dropped.
	maxFaultNotices = 64
)

var errFaultEnded = errors.New("the fault was ended")

// A faultSession keeps a fault in force on all nodes, with a goroutine for each. It ends by itself after a gap: a time
// in which a node that runs an end may have been without the fault. It implements [apicore.ProxySession].
type faultSession struct {
	api     *faultAPI
	fault   *fault.Fault
	began   time.Time
	ctx     context.Context
	cancel  context.CancelCauseFunc
	ending  chan struct{} // closed to ask the nodes a last time
	endOnce sync.Once
	lenders sync.WaitGroup
	notices chan string

	mu     sync.Mutex
	report types.FaultReport // of the leases that have ended
	gap    error             // the first one
}

func (a *faultAPI) newSession(ctx context.Context, f *fault.Fault) *faultSession {
	s := &faultSession{api: a, fault: f, began: time.Now(), ending: make(chan struct{}), notices: make(chan string, maxFaultNotices)}
	s.ctx, s.cancel = context.WithCancelCause(ctx)
	return s
}

// start returns when some nodes have the fault, or one has refused it.
func (s *faultSession) start(nodes []*faultLease) error {
	answers := make(chan error, len(nodes))
	served := make(map[string]bool)
	for _, l := range nodes {
		served[l.nodeID] = true
		s.lenders.Go(func() { s.lend(l, answers) })
	}
	for range nodes {
		if err := <-answers; err != nil {
			return cerrdefs.ErrUnavailable.WithMessage(err.Error())
		}
	}
	s.lenders.Go(func() { s.followNodes(served) })
	s.api.sessions.Store(s.fault.ID, s)
	return nil
}

// pause waits for the next renewal. With isLast that is the one before the fault's end.
func (s *faultSession) pause() (again, isLast bool) {
	select {
	case <-s.ctx.Done():
		return false, false
	case <-s.ending:
		return true, true
	case <-time.After(faultRenewal):
		return true, false
	}
}

// followNodes lends the fault to the nodes that join the swarm or come up.
func (s *faultSession) followNodes(served map[string]bool) {
	for again, isLast := s.pause(); again; again, isLast = s.pause() {
		others, _ := s.api.OtherNodes() // none without a leader
		for i := range others {
			if n := &others[i]; n.Status.State == swarm.NodeStateReady && !served[n.ID] {
				served[n.ID] = true
				s.lenders.Go(func() { s.lend(s.api.leaseTo(n), nil) })
			}
		}
		if isLast {
			return
		}
	}
}

// lend keeps the fault in force on a node until the session ends, and then ends it there. first gets the error of
// the first request, unless it is nil.
func (s *faultSession) lend(l *faultLease, first chan<- error) {
	defer s.addToReport(l)
	defer l.node.remove(s.fault.ID)
	if first == nil {
		s.renew(l, false)
	} else {
		_, err := l.put(s.ctx, s.fault)
		first <- err
	}
	for again, isLast := s.pause(); again; again, isLast = s.pause() {
		s.renew(l, isLast)
		if isLast {
			return
		}
	}
}

// renew lends the fault to a node once more, and ends the session if the answer shows a gap.
func (s *faultSession) renew(l *faultLease, isLast bool) {
	before := l.leaseState
	var applied fault.Applied
	if !isLast || l.failure == nil || l.hasEnd { // the end does not wait for a silent node that does not matter
		applied, _ = l.put(s.ctx, s.fault) // l.failure has the error
	}
	if s.ctx.Err() != nil {
		return
	}
	hasTasks := func() bool { return s.hasTasksOn(l.nodeID, before.renewed) }
	switch gap := l.gapSince(before, applied.New, isLast, hasTasks); {
	case gap != nil:
		s.fail(gap)
	case l.failure != nil && before.failure == nil:
		s.notify(l.failure.Error())
	case applied.New:
		s.notify(l.name + " was without the fault, and has it now. It ran no task of FROM or TO in that time")
	}
}

// hasTasksOn reports whether a task at an end may have run on a node since a time, or since the fault began.
func (s *faultSession) hasTasksOn(nodeID string, since time.Time) bool {
	services, servicesErr := s.api.Swarm.GetServices(swarmbackend.ServiceListOptions{})
	tasks, tasksErr := s.api.Swarm.GetTasks(swarmbackend.TaskListOptions{})
	if servicesErr != nil || tasksErr != nil {
		return true
	}
	if since.IsZero() {
		since = s.began
	}
	tasks = slices.DeleteFunc(tasks, func(t swarm.Task) bool { return t.NodeID != nodeID || !hasRunSince(&t, since) })
	for i := range services {
		for j := range tasks {
			name := services[i].Spec.Name
			if tasks[j].ServiceID == services[i].ID && s.fault.Matches(fault.NamesOf(remote.TaskName(name, &tasks[j]), name)) {
				return true
			}
		}
	}
	return false
}

func hasRunSince(t *swarm.Task, since time.Time) bool {
	switch t.Status.State {
	case swarm.TaskStateStarting, swarm.TaskStateRunning:
		return true
	case swarm.TaskStateComplete, swarm.TaskStateFailed, swarm.TaskStateShutdown:
		return t.UpdatedAt.After(since) // by a manager's clock
	default:
		return false
	}
}

func (s *faultSession) fail(gap error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.gap == nil {
		s.gap = errors.New(printable.Text(gap.Error()))
		s.cancel(s.gap)
	}
}

func (s *faultSession) addToReport(l *faultLease) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.report.FaultCounts = addCounts(s.report.FaultCounts, addCounts(l.earlier, l.counts))
}

func addCounts(a, b types.FaultCounts) types.FaultCounts {
	return types.FaultCounts{Packets: a.Packets + b.Packets, Dropped: a.Dropped + b.Dropped, Overflowed: a.Overflowed + b.Overflowed}
}

func (s *faultSession) notify(text string) {
	select {
	case s.notices <- printable.Text(text):
	default:
	}
}

func (s *faultSession) Notices() <-chan string { return s.notices }
func (s *faultSession) Done() <-chan struct{}  { return s.ctx.Done() }
func (s *faultSession) Err() error             { return context.Cause(s.ctx) }

// end asks each node a last time, and then is like Close. It fails if the fault has had a gap.
func (s *faultSession) end() (types.FaultReport, error) {
	s.endOnce.Do(func() { close(s.ending) })
	s.lenders.Wait()
	s.Close()
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.report, s.gap
}

// Close returns when the fault has ended on all nodes. It may be called several times.
func (s *faultSession) Close() {
	s.cancel(errFaultEnded)
	s.lenders.Wait()
	s.api.sessions.Delete(s.fault.ID)
}

// A faultLease is a fault on one node, as its manager knows it. It is for one goroutine at a time.
type faultLease struct {
	node   faultNode
	nodeID string
	name   string // "node n2"
	began  time.Time
	leaseState
	// counts are those of the node's last answer, and earlier those from before it lost the fault.
	counts, earlier types.FaultCounts
}

// A leaseState is the result of a lease's renewals so far.
type leaseState struct {
	renewed time.Time // when the last request was sent that the node has accepted; zero: none
	hasEnd  bool      // by the answer to that request
	failure error     // of the last request
}

func (l *faultLease) refusal(err error) error {
	return fmt.Errorf("%s cannot apply the fault: %w", l.name, err)
}

// put lends the fault to the node, or renews the lease.
func (l *faultLease) put(ctx context.Context, f *fault.Fault) (fault.Applied, error) {
	sent := time.Now()
	applied, err := l.node.put(ctx, f)
	if err != nil {
		l.failure = l.refusal(err)
		return fault.Applied{}, l.failure
	}
	l.renewed, l.failure = sent, nil
	if applied.New {
		l.earlier, l.counts = addCounts(l.earlier, l.counts), types.FaultCounts{}
	}
	l.hasEnd, l.counts = !applied.Idle, applied.Counts
	return applied, nil
}

// gapSince returns an error if packets of an end may have missed the fault on the node. before is the state before the
// last request, and isNew that request's answer. hasTasks asks the swarm about a node that does not tell.
func (l *faultLease) gapSince(before leaseState, isNew, isLast bool, hasTasks func() bool) error {
	const effect = "packets may have passed without it"
	if l.failure == nil {
		if isNew && (before.hasEnd || l.hasEnd) {
			return fmt.Errorf("%s was without the fault for a time, and may have run a task of FROM or TO: %s", l.name, effect)
		}
		return nil
	}
	hasExpired := time.Since(l.renewed) >= fault.Lease
	isOverdue := l.renewed.IsZero() && time.Since(l.began) >= newNodeTimeout
	// A node that does not answer may have restarted, which only its next answer shows.
	if isOverdue || (hasExpired || isLast) && (l.hasEnd || hasTasks()) {
		return fmt.Errorf("%w; %s", l.failure, effect)
	}
	return nil
}
