package cluster

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/moby/moby/v2/errdefs"
	"github.com/moby/swarmkit/v2/agent"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/wakeup"
)

const (
	// attachTimeout limits AttachNetwork if the caller's context has no shorter limit.
	attachTimeout = 10 * time.Second
	// allocateTimeout limits the time from a manager's acceptance of an attachment to
	// its arrival here. Allocation takes milliseconds. SwarmKit does not report a
	// failure: the task stays in state NEW for ever.
	allocateTimeout = 5 * time.Second
	detachTimeout   = 5 * time.Second
	retryInterval   = 100 * time.Millisecond
	maxReleaseDelay = 10 * time.Second
)

// A waitKey identifies an AttachNetwork call before it has a task ID.
type waitKey struct{ containerID, target string }

// A waiter is one AttachNetwork call. The goroutine that removes it from the table
// sends it one result.
type waiter struct {
	waitKey
	result chan attachResult // buffered: the sender never blocks
	got    bool              // the call has received its result
}

type attachResult struct {
	att model.Attachment
	err error
}

// attachments manages the network-attachment tasks of this node. They survive a
// restart of the SwarmKit node.
type attachments struct {
	*localNode
	networks *networkAPI

	table   sync.Mutex // guards the maps
	waiting map[waitKey]*waiter
	running map[string]model.Attachment // by task ID
	// release has tasks whose addresses are still to be released.
	release map[string]struct{}
	pending chan struct{} // has an element when release grew
}

func newAttachments(l *localNode) *attachments {
	a := &attachments{
		localNode: l,
		waiting:   make(map[waitKey]*waiter),
		running:   make(map[string]model.Attachment),
		release:   make(map[string]struct{}),
		pending:   make(chan struct{}, 1),
	}
	a.networks = &networkAPI{l, a}
	return a
}

// AttachNetwork requests an address for containerID on the network target (ID or name):
// one of addrs ("10.0.1.7") if there are any. It waits for the address for ten seconds
// at most. After an error no address remains allocated.
func (a *attachments) AttachNetwork(ctx context.Context, containerID, target string, addrs []string) (model.Attachment, error) {
	explainLeader := a.leaderExplainer(ctx)
	att, err := a.attachNetwork(ctx, containerID, target, addrs)
	if isNotFound(err) && a.host.IsHostNetwork(target) {
		err = errdefs.Forbidden(errors.New("it is a local network, only for the containers that \"docker container run\" starts. \"docker network create -d overlay --attachable NAME\" creates a network that all programs can use"))
	}
	if err != nil {
		return model.Attachment{}, fmt.Errorf("Could not attach to network %s: %w", target, explainLeader(err)) //nolint:staticcheck // Docker's words
	}
	return att, nil
}

func (a *attachments) attachNetwork(ctx context.Context, containerID, target string, addrs []string) (model.Attachment, error) {
	ag, err := a.agent()
	if err != nil {
		return model.Attachment{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, attachTimeout)
	defer cancel()
	if a.networks.mayBeUnknownName(target) {
		if att, err := a.attachTo(ctx, ag, containerID, target, addrs); !isNotFound(err) {
			return att, err
		}
	}
	target, err = a.networks.checkTarget(ctx, target, addrs)
	if err != nil {
		return model.Attachment{}, err
	}
	return a.attachTo(ctx, ag, containerID, target, addrs)
}

// attachTo attaches to a network's name or full ID.
func (a *attachments) attachTo(ctx context.Context, ag *agent.Agent, containerID, target string, addrs []string) (model.Attachment, error) {
	w, err := a.wait(waitKey{containerID, target})
	if err != nil {
		return model.Attachment{}, err
	}
	att, err := a.requestAttachment(ctx, ag, w, addrs)
	if err != nil {
		a.giveUp(w)
	}
	return att, err
}

// requestAttachment requests an attachment and waits for its task to arrive.
func (a *attachments) requestAttachment(ctx context.Context, ag *agent.Agent, w *waiter, addrs []string) (model.Attachment, error) {
	taskID, err := a.requestTask(ctx, ag, w, addrs)
	if err != nil {
		return model.Attachment{}, err
	}
	select {
	case res := <-w.result:
		w.got = true
		if res.err != nil {
			a.releaseLater(res.att.TaskID)
		}
		return res.att, res.err
	case <-time.After(allocateTimeout):
	case <-ctx.Done():
	}
	a.releaseLater(taskID)
	if warning := a.disk.refusal(); warning != "" {
		return model.Attachment{}, errdefs.Unavailable(fmt.Errorf("this node gets no new address. %s", warning))
	}
	if len(addrs) > 0 {
		return model.Attachment{}, errdefs.Conflict(fmt.Errorf("the swarm allocated no address: %s is taken or outside the network's range (attaching to network failed, make sure your network options are correct and check manager logs)", strings.Join(addrs, ", ")))
	}
	return model.Attachment{}, errdefs.Unavailable(errors.New("the swarm allocated no address: the network has none left, its manager is overloaded, or this node is drained or paused under a manager of Docker (attaching to network failed, make sure your network options are correct and check manager logs)"))
}

// requestTask lets a manager create the task. While no manager answers it retries until
// ctx ends, because another manager may become the leader. If the answer to an earlier
// attempt was lost there are two tasks: the call takes the first that arrives, and the
// other is released.
func (a *attachments) requestTask(ctx context.Context, ag *agent.Agent, w *waiter, addrs []string) (taskID string, err error) {
	for {
		taskID, err = ag.ResourceAllocator().AttachNetwork(ctx, w.containerID, w.target, addrs)
		if err == nil {
			return taskID, nil
		}
		if status.Code(err) == codes.PermissionDenied {
			return "", fmt.Errorf("%w: it has to be created with --attachable", err)
		}
		// Canceled: the agent's connection was closed.
		if code := status.Code(err); ctx.Err() == nil && code != codes.Unavailable && code != codes.Canceled {
			return "", err
		}
		if !backoff.Sleep(ctx, retryInterval) {
			return "", a.noManagerAnswers()
		}
	}
}

func (a *attachments) noManagerAnswers() error {
	managers := "none"
	if remotes := a.Remotes(); len(remotes) > 0 {
		managers = strings.Join(remotes, ", ")
	}
	return errdefs.Unavailable(fmt.Errorf("no manager of the swarm answers (managers known: %s): attaching needs a manager; existing attachments continue to work", managers))
}

// agent returns the SwarmKit node's agent, which is connected to a manager.
func (a *attachments) agent() (*agent.Agent, error) {
	r, _ := a.current()
	if r == nil || r.membership.Err() != nil {
		return nil, errNoSwarm
	}
	node := r.snapshot().node
	if node == nil {
		return nil, unavailable("the swarm node of this machine is restarting: try again in a moment")
	}
	ag := node.Agent()
	if ag == nil {
		return nil, unavailable("this node is still joining its swarm: try again in a moment")
	}
	return ag, nil
}

// DetachNetwork releases the address of an attachment and returns when a manager has
// confirmed that. If none answers before ctx ends it returns an error and continues
// in the background. Detaching twice is no error.
func (a *attachments) DetachNetwork(ctx context.Context, taskID string) error {
	err := a.detach(ctx, taskID)
	if err != nil {
		a.releaseLater(taskID)
		return fmt.Errorf("releasing the address of attachment %s (tried again in the background): %w", taskID, err)
	}
	return nil
}

func (a *attachments) detach(ctx context.Context, taskID string) error {
	ctx, cancel := context.WithTimeout(ctx, detachTimeout)
	defer cancel()
	ag, err := a.agent()
	if errors.Is(err, errNoSwarm) {
		return nil // it has no addresses
	}
	if id, leased := strings.CutPrefix(taskID, ownLeaseTask); leased {
		a.remove(taskID)
		return a.removeLease(ctx, id)
	}
	if err != nil {
		return err
	}
	err = ag.ResourceAllocator().DetachNetwork(ctx, taskID)
	if err != nil && !isNotFound(err) {
		return err
	}
	return nil
}

func (a *attachments) list() []model.Attachment {
	a.table.Lock()
	defer a.table.Unlock()
	out := make([]model.Attachment, 0, len(a.running))
	for _, att := range a.running {
		out = append(out, att)
	}
	return out
}

func (a *attachments) wait(key waitKey) (*waiter, error) {
	a.table.Lock()
	defer a.table.Unlock()
	if _, busy := a.waiting[key]; busy {
		return nil, errdefs.Conflict(fmt.Errorf("container %s is already being attached to this network", key.containerID))
	}
	w := &waiter{waitKey: key, result: make(chan attachResult, 1)}
	a.waiting[key] = w
	return w, nil
}

// giveUp removes the waiter of a failed call. If its task has arrived, or arrives
// later, the address is released.
func (a *attachments) giveUp(w *waiter) {
	a.table.Lock()
	_, waits := a.waiting[w.waitKey]
	delete(a.waiting, w.waitKey)
	a.table.Unlock()
	if !waits && !w.got {
		res := <-w.result // about to arrive: the waiter was claimed
		a.releaseLater(res.att.TaskID)
	}
}

// claim removes and returns the waiter of an attachment.
func (a *attachments) claim(containerID, networkID, networkName string) (*waiter, bool) {
	a.table.Lock()
	defer a.table.Unlock()
	for _, target := range []string{networkID, networkName} {
		key := waitKey{containerID, target}
		if w, ok := a.waiting[key]; ok {
			delete(a.waiting, key)
			return w, true
		}
	}
	return nil, false
}

// add records an attachment. It returns false if the attachment is known, as after a
// restart of the SwarmKit node.
func (a *attachments) add(att model.Attachment) bool {
	a.table.Lock()
	defer a.table.Unlock()
	if _, known := a.running[att.TaskID]; known {
		return false
	}
	a.running[att.TaskID] = att
	return true
}

func (a *attachments) known(taskID string) bool {
	a.table.Lock()
	defer a.table.Unlock()
	_, ok := a.running[taskID]
	return ok
}

// remove reports whether the attachment was known.
func (a *attachments) remove(taskID string) bool {
	a.table.Lock()
	defer a.table.Unlock()
	_, known := a.running[taskID]
	delete(a.running, taskID)
	return known
}

// releaseLater queues the release of the task's address.
func (a *attachments) releaseLater(taskID string) {
	a.table.Lock()
	a.release[taskID] = struct{}{}
	a.table.Unlock()
	wakeup.Signal(a.pending)
}

func (a *attachments) toRelease() []string {
	a.table.Lock()
	defer a.table.Unlock()
	ids := make([]string, 0, len(a.release))
	for id := range a.release {
		ids = append(ids, id)
	}
	return ids
}

// releaseLoop releases addresses until ctx ends. It retries for as long as no manager
// answers.
func (a *attachments) releaseLoop(ctx context.Context) {
	delay := backoff.New(time.Second, maxReleaseDelay)
	for {
		var retry <-chan time.Time
		if len(a.toRelease()) > 0 {
			retry = time.After(delay.Next())
		}
		select {
		case <-a.pending:
			delay.Reset()
		case <-retry:
		case <-ctx.Done():
			return
		}
		for _, id := range a.toRelease() {
			if err := a.detach(ctx, id); err != nil {
				a.log.Debug("cannot release an address yet", "task", id, "error", err)
				break // the next one would fail too
			}
			a.table.Lock()
			delete(a.release, id)
			a.table.Unlock()
		}
	}
}

// detachAll releases all addresses when the node stops or leaves its swarm. Those that
// no manager confirms in time are released after the node's next start, when no call
// claims them.
func (a *attachments) detachAll() {
	ctx, cancel := context.WithTimeout(context.Background(), detachTimeout)
	defer cancel()
	for _, att := range a.list() {
		if err := a.detach(ctx, att.TaskID); err != nil {
			a.log.Warn("addresses of this node stay allocated until it starts again or is removed from the swarm", "error", err)
			return
		}
	}
}

// resetAttachments clears the tables after this node has left its swarm.
func (a *attachments) resetAttachments() {
	a.table.Lock()
	defer a.table.Unlock()
	clear(a.release)
	clear(a.running)
}

// An attachmentController drives one network-attachment task (SwarmKit's
// exec.Controller). The agent calls Prepare, Start and Wait of a new task, and
// Wait alone of one that ran before the node restarted.
type attachmentController struct {
	set         *attachments
	task        *swarmapi.Task
	containerID string
	restored    bool
	ended       atomic.Bool
}

// Update implements exec.Controller. An attachment never changes.
func (ac *attachmentController) Update(context.Context, *swarmapi.Task) error { return nil }

// Prepare returns an error, which rejects the task, for a network that this node does
// not support.
func (ac *attachmentController) Prepare(context.Context) error {
	att, err := ac.attachment()
	if err != nil {
		id, name := ac.network()
		if w, ok := ac.set.claim(ac.containerID, id, name); ok {
			w.result <- attachResult{att, err}
		}
	}
	return err
}

// Start announces the attachment.
func (ac *attachmentController) Start(context.Context) error { return ac.assign() }

// assign delivers the attachment to the node and to the waiting call.
func (ac *attachmentController) assign() error {
	if ac.ended.Load() || ac.set.known(ac.task.ID) {
		return nil
	}
	att, err := ac.attachment()
	if err != nil {
		return err
	}
	id, name := ac.network()
	w, waits := ac.set.claim(ac.containerID, id, name)
	if !waits && !ac.restored {
		ac.set.releaseLater(ac.task.ID) // its call has ended
		return nil
	}
	if ac.set.add(att) {
		ac.set.hooks.AttachmentAssigned(att)
	}
	if waits {
		w.result <- attachResult{att, nil}
	}
	return nil
}

// Wait returns when ctx ends: an attachment does not end by itself.
func (ac *attachmentController) Wait(ctx context.Context) error {
	if err := ac.assign(); err != nil {
		return err
	}
	<-ctx.Done()
	return ctx.Err()
}

// Shutdown ends the attachment.
func (ac *attachmentController) Shutdown(context.Context) error { return ac.end() }

// Terminate equals Shutdown: there is no process to kill.
func (ac *attachmentController) Terminate(context.Context) error { return ac.end() }

// Remove ends the attachment: its task was deleted, or the node stops.
func (ac *attachmentController) Remove(context.Context) error { return ac.end() }

// Close has nothing to close.
func (ac *attachmentController) Close() error { return nil }

func (ac *attachmentController) end() error {
	ac.ended.Store(true)
	if ac.set.remove(ac.task.ID) {
		ac.set.hooks.AttachmentRemoved(ac.task.ID)
	}
	return nil
}

func (ac *attachmentController) network() (id, name string) {
	if len(ac.task.Networks) == 0 || ac.task.Networks[0].Network == nil {
		return "", ""
	}
	n := ac.task.Networks[0].Network
	return n.ID, n.Spec.Annotations.Name
}

func (ac *attachmentController) attachment() (model.Attachment, error) {
	att := model.Attachment{TaskID: ac.task.ID, ContainerID: ac.containerID, Restored: ac.restored}
	if len(ac.task.Networks) == 0 {
		return att, errors.New("the attachment names no network")
	}
	na := ac.task.Networks[0]
	var err error
	if att.Network, err = spec.NetworkFromAPI(na.Network); err != nil {
		return att, err
	}
	if att.Addrs, err = spec.PrefixesFromAPI(na.Addresses); err != nil {
		return att, err
	}
	if len(att.Addrs) == 0 {
		return att, errors.New("the swarm allocated no address")
	}
	return att, nil
}
