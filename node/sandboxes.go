package node

import (
	"cmp"
	"context"
	"crypto/subtle"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"sync"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/events"

	"github.com/ovnd/ovnd/api"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cluster"
	"github.com/ovnd/ovnd/discovery/directory"
	"github.com/ovnd/ovnd/node/internal/randomid"
	"github.com/ovnd/ovnd/node/internal/subsystem"
	"github.com/ovnd/ovnd/node/overlay"
	"github.com/ovnd/ovnd/sandbox"
)

const (
	// connectTimeout is how long the init of `ovnd run` may take to connect.
	connectTimeout = 30 * time.Second
	// reconnectTimeout is how long a restarted node waits for the init of an earlier
	// sandbox. If the init is known to run, the node waits for aliveTimeout. Inits try
	// once a second.
	reconnectTimeout = 15 * time.Second
	aliveTimeout     = time.Minute
)

// An attachment is a sandbox's endpoint on a network of the swarm.
type attachment struct {
	cluster.Attachment
	Aliases []string // of this sandbox alone
	// Links are names that this sandbox alone has for others on the network: the name that
	// each stands for.
	Links   map[string]string `json:",omitempty"`
	Service *serviceBinding   `json:",omitempty"`
}

// A serviceBinding makes an endpoint a backend of a service.
type serviceBinding struct {
	ID, Name string
	VIP      netip.Addr
	Way      directory.Way
	Aliases  []string
	Ports    []directory.Port // on the ingress network
}

// A sandboxState is a sandbox of this node. The mutex of sandboxes guards it.
type sandboxState struct {
	record
	deadline *time.Timer          // for the init to connect; nil after that, or after the sandbox's end
	session  *sandbox.Session     // nil until the init has connected
	names    *subsystem.Subsystem // its resolver; nil: none
	sockets  *sandbox.Resolver    // for starting names again; only for stored containers
	// restoreNames restores the resolv.conf of the node's own container; nil: it
	// was not replaced.
	restoreNames func()
	task         *taskState // nil: the sandbox belongs to `ovnd run`
}

// sandboxes holds the sandboxes of this node, from the allocation of their
// addresses until these are released. It implements sandbox.Handler.
type sandboxes struct {
	log     *slog.Logger
	overlay *overlay.Overlay
	hasTask func(id string) bool // reports whether the swarm has assigned a task to this node
	events  *api.EventLog
	files   recordFiles
	socket  string // of the sandbox server
	// withoutTUN is set if sandboxes get veth pairs.
	withoutTUN bool
	// restoreTask is called, with mu held, for each task that an earlier run of
	// the node left.
	restoreTask func(*sandboxState)

	mu     sync.Mutex
	member *overlay.Membership // nil: in no swarm
	joined chan struct{}       // closed by join; nil: nobody waits
	byID   map[string]*sandboxState
}

// join sets the swarm to which sandboxes are attached, and restores the sandboxes of an
// earlier run.
func (s *sandboxes) join(m *overlay.Membership) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.member = m
	for _, rec := range s.files.load(s.log) {
		if s.byID[rec.Spec.ID] == nil {
			s.restoreLocked(rec)
		}
	}
	if s.joined != nil {
		close(s.joined)
		s.joined = nil
	}
}

// waitJoined waits until the node is in a swarm and has restored its earlier sandboxes.
// SwarmKit asks for them as soon as it starts.
func (s *sandboxes) waitJoined(ctx context.Context) error {
	s.mu.Lock()
	if s.member != nil {
		s.mu.Unlock()
		return nil
	}
	if s.joined == nil {
		s.joined = make(chan struct{})
	}
	joined := s.joined
	s.mu.Unlock()
	select {
	case <-joined:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (s *sandboxes) restoreLocked(rec record) {
	st := &sandboxState{record: rec}
	if rec.Task != nil {
		st.task = newTaskState()
	}
	if rec.Task != nil && rec.Task.Exit != nil {
		st.task.finish() // kept so that its exit status and log can be read
	} else if err := s.acquireNetworksLocked(st); err != nil {
		s.log.Warn("cannot restore a sandbox", "sandbox", rec.Spec.Name, "error", err)
		return
	}
	s.byID[rec.Spec.ID] = st
	if st.task != nil {
		s.restoreTask(st)
	}
	switch {
	case st.ended():
	case st.Init.ended(): // report the end at once, so that the swarm replaces the task
		s.expectLocked(st, 0)
	case st.Init != process{}:
		s.expectLocked(st, aliveTimeout)
	default:
		s.expectLocked(st, reconnectTimeout)
	}
}

// acquireNetworksLocked joins the networks of a restored sandbox, all or none.
func (s *sandboxes) acquireNetworksLocked(st *sandboxState) error {
	list := st.attachments()
	for i, in := range list {
		if err := s.member.Restore(in.attachment.Attachment, st.Spec.ID); err != nil {
			for _, acquired := range list[:i] {
				s.member.ReleaseFor(acquired.NetworkID, st.Spec.ID)
			}
			return err
		}
	}
	return nil
}

// expectLocked removes the sandbox if its init does not connect in time.
func (s *sandboxes) expectLocked(st *sandboxState, timeout time.Duration) {
	id := st.Spec.ID
	st.deadline = time.AfterFunc(timeout, func() {
		// The init may have connected while the timer fired.
		if s.end(id, (*sandboxState).connecting) {
			s.log.Info("removing a sandbox: its init did not connect", "sandbox", st.Spec.Name, "after", timeout)
		}
	})
}

// connecting reports whether the sandbox's init has not connected yet.
func (st *sandboxState) connecting() bool { return st.deadline != nil }

// ended reports whether the sandbox has ended, so that only its record exists.
func (st *sandboxState) ended() bool { return st.task != nil && st.task.finished() }

// exited reports whether the command of an `ovnd run` has ended. The sandbox may still
// be delivering its last data.
func (st *sandboxState) exited() bool {
	return st.task == nil && st.session != nil && subsystem.Closed(st.session.Exited())
}

// create allocates addresses for a sandbox that is about to start.
func (s *sandboxes) create(ctx context.Context, req types.AttachRequest) (sandbox.Spec, error) {
	id := cmp.Or(req.ID, randomid.New())
	if req.Name == "" {
		req.Name = id[:12]
	}
	st, m, err := s.reserve(id, record{Spec: sandbox.Spec{Name: req.Name, Hostname: req.Hostname}, elsewhere: req.Elsewhere})
	if err != nil {
		return sandbox.Spec{}, err
	}
	for _, want := range req.Networks {
		if err = s.attachNetwork(ctx, m, st, want); err != nil {
			break
		}
	}
	if err == nil {
		err = s.complete(m, st)
	}
	if err == nil {
		err = ctx.Err() // the caller has gone
	}
	if err != nil {
		s.Detach(id)
		return sandbox.Spec{}, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.expectLocked(st, connectTimeout)
	return st.fullSpec(), nil
}

// inSwarm returns the swarm that the node is in.
func (s *sandboxes) inSwarm() (*overlay.Membership, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.member == nil {
		return nil, overlay.ErrNoSwarm
	}
	return s.member, nil
}

// reserve registers a sandbox with this record, whose name must be free.
func (s *sandboxes) reserve(id string, rec record) (*sandboxState, *overlay.Membership, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.member == nil {
		return nil, nil, overlay.ErrNoSwarm
	}
	if s.byID[id] != nil {
		return nil, nil, cerrdefs.ErrConflict.WithMessage(fmt.Sprintf("sandbox %s exists already", id))
	}
	for _, other := range s.byID {
		if other.Spec.Name == rec.Spec.Name && !other.exited() {
			return nil, nil, cerrdefs.ErrConflict.WithMessage(fmt.Sprintf("Conflict. The name %q is already in use by sandbox %s: choose another with --name", rec.Spec.Name, other.Spec.ID[:12]))
		}
	}
	rec.Spec.ID, rec.Spec.NodeSocket, rec.Spec.Token = id, s.socket, randomid.New()
	rec.Created = time.Now()
	st := &sandboxState{record: rec}
	if rec.Task != nil {
		st.task = newTaskState()
	}
	s.byID[id] = st
	return st, s.member, nil
}

// attachNetwork adds an interface to a sandbox that is being created.
func (s *sandboxes) attachNetwork(ctx context.Context, m *overlay.Membership, st *sandboxState, want types.AttachNetwork) error {
	var addrs []string
	if want.IP.IsValid() {
		addrs = []string{want.IP.String()}
	}
	att, err := s.overlay.Swarm.AttachNetwork(ctx, st.Spec.ID, want.Target, addrs)
	if err != nil {
		return err
	}
	if err := s.addInterface(m, st, attachment{Attachment: att, Aliases: want.Aliases}); err != nil {
		return errors.Join(err, s.overlay.ReleaseAddress(att.TaskID))
	}
	return nil
}

// release removes a sandbox whose init has not connected.
func (s *sandboxes) release(id, token string) error {
	if !s.end(id, func(st *sandboxState) bool { return st.connecting() && st.hasToken(token) }) {
		return cerrdefs.ErrNotFound.WithMessage(fmt.Sprintf("no sandbox %s waits for its process", id))
	}
	return nil
}

// hasToken compares in constant time.
func (st *sandboxState) hasToken(token string) bool {
	return subtle.ConstantTimeCompare([]byte(token), []byte(st.Spec.Token)) == 1
}

// Detach implements sandbox.Handler: the init has ended, so the sandbox's
// addresses are released.
func (s *sandboxes) Detach(id string) {
	s.end(id, func(*sandboxState) bool { return true })
}

// end disconnects a sandbox and releases its addresses, if it exists and condition
// returns true. condition is called with the lock held. For a task, record and log
// remain until the swarm removes the task.
func (s *sandboxes) end(id string, condition func(*sandboxState) bool) bool {
	s.mu.Lock()
	st := s.byID[id]
	if st == nil || !condition(st) || st.ended() {
		s.mu.Unlock()
		return false
	}
	if st.task == nil {
		delete(s.byID, id)
	}
	st.stopDeadline()
	s.disconnectLocked(st)
	if m := s.member; m != nil {
		for _, in := range st.attachments() {
			m.ReleaseFor(in.NetworkID, st.Spec.ID)
		}
	}
	if st.task != nil {
		s.endTaskLocked(st)
		s.mu.Unlock()
		return true
	}
	s.mu.Unlock()
	s.announce(st, events.ActionDie, nil)
	for _, in := range st.attachments() {
		if err := s.overlay.ReleaseAddress(in.attachment.TaskID); err != nil {
			s.log.Info("address not released yet", "sandbox", st.Spec.Name, "network", in.NetworkName, "error", err)
		}
	}
	if err := s.files.remove(id); err != nil {
		s.log.Warn("cannot remove the record of a sandbox", "sandbox", st.Spec.Name, "error", err)
	}
	return true
}

func (st *sandboxState) stopDeadline() {
	if st.deadline != nil {
		st.deadline.Stop()
		st.deadline = nil
	}
}

// leave removes all sandboxes, because the data plane is about to stop. No sandbox can
// be created until the next join.
func (s *sandboxes) leave(server *sandbox.Server) {
	for {
		s.mu.Lock()
		var ids []string
		for id, st := range s.byID {
			if !st.ended() {
				ids = append(ids, id)
			}
		}
		if len(ids) == 0 {
			s.member = nil
			s.mu.Unlock()
			return
		}
		s.mu.Unlock()
		for _, id := range ids {
			server.End(id, "the node left its swarm")
			s.Detach(id)
		}
	}
}

// lost removes the sandbox that had this attachment, because the swarm may give the
// address to another one now.
func (s *sandboxes) lost(taskID string, server *sandbox.Server) {
	id, ok := s.owner(taskID)
	if !ok {
		return // this node has released it
	}
	s.log.Warn("ending a sandbox: the swarm took its address away", "sandbox", id[:12])
	server.End(id, "the swarm took its address away")
	s.Detach(id)
}

// owner returns the ID of the sandbox of `ovnd run` or of a stored container that has this
// attachment.
func (s *sandboxes) owner(taskID string) (id string, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for id, st := range s.byID {
		if st.task != nil && !st.Task.Stored {
			continue
		}
		for _, in := range st.attachments() {
			if in.attachment.TaskID == taskID && taskID != "" {
				return id, true
			}
		}
	}
	return "", false
}

// running counts the sandboxes whose init is connected.
func (s *sandboxes) running() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := 0
	for _, st := range s.byID {
		if st.connected() {
			n++
		}
	}
	return n
}

// announce publishes an event of a container.
func (s *sandboxes) announce(st *sandboxState, action events.Action, attributes map[string]string) {
	d := api.Container{ID: st.Spec.ID, Name: st.Spec.Name}
	if st.Task != nil {
		d.Image, d.Labels = st.Task.Task.Image, st.Task.Task.Labels
	}
	s.events.Publish(api.ContainerEvent(d, action, attributes))
}
