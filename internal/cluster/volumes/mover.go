package volumes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/orchestrator"
	"github.com/moby/swarmkit/v2/manager/state/store"
	"golang.org/x/sync/errgroup"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/cluster/inspect"
	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/model"
)

const (
	// stopInterval is the time between two looks at the tasks that a move stops. The service is down meanwhile.
	stopInterval = 10 * time.Millisecond
	// parallelVolumes is the number of volumes whose last changes are copied at a time.
	parallelVolumes = 4
	// failedTTL is how long the record of a failed move stays, for its command to read.
	failedTTL = 15 * time.Second
	// maxMoveError limits the error in a record, in bytes. Other nodes choose part of it.
	maxMoveError = 1000
)

// A failure ends a move. After any other error the leader tries the phase again.
type failure struct{ error }

// A mover carries out one move on the leader.
type mover struct {
	*Move
	log    *slog.Logger
	store  *store.MemoryStore
	finder model.VolumeFinder
	copier model.VolumeCopier
}

// run returns when the move's record is gone, or ctx has ended. Each round begins with what the store has, because a
// change that has returned an error may still have been made.
func (m *mover) run(ctx context.Context) {
	for retry := backoff.New(retryDelay, 5*time.Second); ctx.Err() == nil && m.load(); {
		err := m.step(ctx)
		if err == nil {
			retry.Reset()
			continue
		}
		if ctx.Err() != nil || !m.load() {
			return
		}
		before := m.Error
		if m.Error = err.Error()[:min(len(err.Error()), maxMoveError)]; errors.As(err, new(failure)) {
			if m.Phase != PhaseMoved && !m.isAutomatic() {
				m.Error += ". The copy that counted before still does, and the command can be repeated"
			}
			m.Phase = PhaseFailed
		}
		if m.Error != before || m.Phase == PhaseFailed {
			m.log.Warn("cannot move a volume", "volumes", m.names(), "from", m.From, "to", m.To, "phase", m.Phase, "error", err)
			_ = m.store.Update(m.update) // the next round tries again
		}
		retry.Wait(ctx)
	}
}

func (m *mover) load() (exists bool) {
	m.store.View(func(tx store.ReadTx) {
		if r := store.GetResource(tx, m.ID); r != nil {
			m.Move, exists = DecodeMove(r), true
		}
	})
	return exists
}

func (m *mover) step(ctx context.Context) error {
	switch m.Phase {
	case PhaseStopping:
		return m.stopAndCopy(ctx)
	case PhaseCopied:
		return m.commit(ctx)
	case PhaseMoved:
		if err := m.retire(ctx); err != nil {
			return err
		}
	default:
		if !backoff.Sleep(ctx, failedTTL) {
			return ctx.Err()
		}
	}
	return m.store.Update(func(tx store.Tx) error { return store.DeleteResource(tx, m.ID) })
}

func (m *mover) node(id string) (n *swarmapi.Node) {
	m.store.View(func(tx store.ReadTx) { n = store.GetNode(tx, id) })
	return n
}

func (m *mover) stopAndCopy(ctx context.Context) error {
	if err := m.awaitStop(ctx); err != nil {
		return err
	}
	if m.isAutomatic() && m.From != m.To {
		if err := m.addImageVolumes(ctx); err != nil {
			return failure{err}
		}
	}
	all, ctx := errgroup.WithContext(ctx)
	all.SetLimit(parallelVolumes)
	for i := range m.Volumes {
		if !m.FromBackup {
			all.Go(func() error { return m.finish(ctx, &m.Volumes[i]) })
		}
	}
	if err := all.Wait(); err != nil {
		return err
	}
	m.Phase, m.Error = PhaseCopied, ""
	return m.store.Update(m.update)
}

// finish copies the last changes of a volume, and sets its receipt.
func (m *mover) finish(ctx context.Context, v *MovedVolume) (err error) {
	if v.Receipt, err = m.copier.Finish(ctx, m.Source(*v), m.Target(*v)); err != nil {
		return failure{fmt.Errorf("volume %s: %w", v.Name, err)}
	}
	return nil
}

// addImageVolumes adds the restored volumes that the slot of an automatic move has for the VOLUME lines of its image.
func (m *mover) addImageVolumes(ctx context.Context) error {
	var s *swarmapi.Service
	if m.store.View(func(tx store.ReadTx) { s = store.GetService(tx, m.Service) }); s == nil {
		return errors.New("the service was removed")
	}
	slot := model.SlotName(s.Spec.Annotations.Name, m.Slot)
	found := survey{answers: m.finder.FindVolumes(ctx, []string{m.From, m.To}, model.VolumeQuery{All: true})}
	for _, v := range found.answers[m.From].Volumes {
		if v.Labels[model.LabelSlotVolume] == slot && !m.has(v.Name) && found.find(model.VolumeAt{NodeID: m.To, Name: v.Name}).Name == "" {
			m.Volumes = append(m.Volumes, MovedVolume{Name: v.Name, FromName: v.Name})
		}
	}
	return cmp.Or(found.answers[m.From].Err, found.answers[m.To].Err)
}

// awaitStop replaces the tasks that use the volumes by new ones, which the Placer holds. It returns when the old ones
// have ended.
func (m *mover) awaitStop(ctx context.Context) error {
	for {
		var users []*swarmapi.Task
		var err error
		m.store.View(func(tx store.ReadTx) { users, err = m.liveUsers(tx) })
		if err != nil || len(users) == 0 {
			return err
		}
		var changes []func(store.Tx) error
		for _, t := range users {
			if len(marks(t, markSuperseded)) == 0 {
				changes = append(changes, func(tx store.Tx) error { return replaceTask(tx, t.ID) })
			}
		}
		if err := Apply(m.store, changes); err != nil {
			return err
		}
		if !backoff.Sleep(ctx, stopInterval) {
			return ctx.Err()
		}
	}
}

// liveUsers returns the tasks that may still use the volumes, on either node. It fails if a node that the move needs is down.
func (m *mover) liveUsers(tx store.ReadTx) (users []*swarmapi.Task, err error) {
	for _, id := range slices.Compact([]string{m.From, m.To}) {
		n := store.GetNode(tx, id)
		isUp := n != nil && inspect.IsPresumedUp(n)
		switch {
		case !isUp && m.FromBackup && id != m.To:
			continue
		case n == nil:
			return nil, failure{fmt.Errorf("node %s was removed", id)}
		case !isUp:
			return nil, failure{fmt.Errorf("node %s is down", spec.Hostname(n))}
		}
		tasks, _ := store.FindTasks(tx, store.ByNodeID(id)) // it fails only for other selectors
		for _, t := range tasks {
			mayStart := isWanted(t) || t.Status.State >= swarmapi.TaskStateAssigned
			// Jobs and global services cannot move. If one uses a volume, the node refuses to give it away.
			if mayStart && t.Status.State <= swarmapi.TaskStateRunning && t.JobIteration == nil && m.isUsedBy(t) {
				users = append(users, t)
			}
		}
	}
	return users, nil
}

func (m *Move) isUsedBy(t *swarmapi.Task) bool {
	mounted := spec.TaskVolumes(t)
	return slices.ContainsFunc(m.Volumes, func(v MovedVolume) bool {
		return t.NodeID == m.From && slices.Contains(mounted, v.FromName) || t.NodeID == m.To && m.Replace && slices.Contains(mounted, v.Name)
	})
}

// replaceTask stops a task and creates its successor, as an update does: without the delay and the attempt of a restart.
func replaceTask(tx store.Tx, id string) error {
	t := store.GetTask(tx, id)
	if t == nil {
		return nil
	}
	setMarks(t, markSuperseded, "true") // or it would resume
	if s := store.GetService(tx, t.ServiceID); s != nil && t.DesiredState <= swarmapi.TaskStateRunning {
		t.DesiredState = swarmapi.TaskStateShutdown
		if err := store.CreateTask(tx, newTask(tx, s, t.Slot)); err != nil {
			return err
		}
	}
	return store.UpdateTask(tx, t)
}

// newTask returns a task for a slot, as the orchestrator would create it.
func newTask(tx store.ReadTx, s *swarmapi.Service, slot uint64) *swarmapi.Task {
	var cluster *swarmapi.Cluster
	if clusters, _ := store.FindClusters(tx, store.All); len(clusters) > 0 { // it fails only for other selectors
		cluster = clusters[0]
	}
	return orchestrator.NewTask(cluster, s, slot, "")
}

// commit makes the staged copies the target's volumes, and switches to them.
func (m *mover) commit(ctx context.Context) error {
	if m.node(m.To) == nil {
		return failure{fmt.Errorf("node %s was removed", m.To)}
	}
	for i := range m.Volumes {
		v := &m.Volumes[i]
		err := m.copier.Commit(ctx, m.Target(*v), v.Receipt, m.Replace)
		if errors.Is(err, model.ErrNotStaged) && !m.FromBackup { // an earlier leader has begun another pass, for example
			if err := m.finish(ctx, v); err != nil {
				return err
			}
			return m.store.Update(m.update)
		}
		if err != nil {
			if err = fmt.Errorf("volume %s: %w", v.Name, err); errors.Is(err, model.ErrNotStaged) || cerrdefs.IsConflict(err) {
				return failure{err}
			}
			return err // the target may have the volume now
		}
	}
	m.Phase, m.Error = PhaseMoved, ""
	m.log.Info("moved a volume", "volumes", m.names(), "from", m.From, "to", m.To)
	return m.store.Update(m.switchNodes)
}

// switchNodes makes the target's copies the ones that count.
func (m *mover) switchNodes(tx store.Tx) error {
	p, err := readVolumePlan(tx)
	if err != nil {
		return err
	}
	from, to := p.node(m.From), p.node(m.To)
	if to == nil {
		return fmt.Errorf("node %s was removed", m.To)
	}
	p.takeStock() // the new tasks learn where their slots ran
	followers := p.followers(m.Move)
	for _, v := range m.Volumes {
		value := valueUsed
		if from != nil {
			if labelRank(from, v.FromName) == rankChosen {
				value = labelOf(from, v.FromName)
			}
			p.dropLabel(from, spec.LabelVolumePrefix+v.FromName)
			p.dropLabel(from, labelCopyPrefix+v.FromName)
		}
		p.label(to, v.Name, value)
		for _, n := range p.nodes {
			p.dropMissing(n, v.Name, func(id string) bool { return id == m.From || id == m.To })
		}
	}
	for _, t := range followers {
		setMarks(t, markBlocked) // the next pass decides anew
		t.Status.Err = ""
		p.changeTask(t)
		// The slot waits for its other volumes, if the user restores them one by one.
		if last := p.node(ranLastOn(t)); last == nil || last == to || !hasAny(last, p.pinned(t)) {
			p.redirect(t, to)
		}
	}
	for _, change := range p.changes() {
		if err := change(tx); err != nil {
			return err
		}
	}
	return m.update(tx)
}

// followers returns the held tasks whose slots have used a move's volumes.
func (p *volumePlan) followers(m *Move) []*swarmapi.Task {
	return slices.DeleteFunc(slices.Clone(p.tasks), func(t *swarmapi.Task) bool {
		follows := m.From != "" && ranLastOn(t) == m.From
		if m.isAutomatic() {
			follows = slotOf(t) == slotKey{m.Service, m.Slot}
		}
		return !follows || !IsHeld(t) || !isWanted(t) || !slices.ContainsFunc(p.pinned(t), m.has)
	})
}

// redirect makes a node the home of a held task's slot, unless the slot still lacks a volume of a restored backup.
func (p *volumePlan) redirect(t *swarmapi.Task, to *swarmapi.Node) {
	if slices.ContainsFunc(p.pinned(t), func(volume string) bool { return slices.Contains(p.missingOn(volume), ranLastOn(t)) }) {
		return
	}
	setMarks(t, markRanOn, p.ranOnValue(to.ID))
	p.changeTask(t)
}

// retire deletes the originals, unless they may be all that is left.
func (m *mover) retire(ctx context.Context) error {
	for _, v := range m.Volumes {
		from, to := m.node(m.From), m.node(m.To)
		var err error
		switch {
		case m.FromBackup || from == nil:
			return nil
		case to == nil:
			err = conflict("its new node was removed")
		case !inspect.IsPresumedUp(to):
			err = errors.New("its new node is down")
		default:
			err = m.copier.Retire(ctx, m.Source(v), v.Receipt)
		}
		if cerrdefs.IsConflict(err) {
			return failure{fmt.Errorf(`volume %s has moved, but its former copy stays on node %s: %w. If you do not need that copy, run "ovnd volume rm --node %[2]s %[4]s"`,
				v.Name, spec.Hostname(from), err, v.FromName)}
		}
		if err != nil {
			return fmt.Errorf("the former copy of volume %s is still on node %s: %w", v.Name, spec.Hostname(from), err)
		}
	}
	return nil
}
