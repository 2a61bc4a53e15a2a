package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/docker/go-units"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/state/store"
	"golang.org/x/sync/errgroup"
	"golang.org/x/time/rate"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/cluster/volumes"
	"github.com/ovnd/ovnd/internal/model"
)

// This file has a user's side of moves and restores. The leader's is in internal/volumes/move.go.

const (
	// A move copies while its tasks run until a pass takes less than quickPass, or sends less than smallPass bytes or no less
	// than the one before, but at most maxPasses times.
	quickPass = time.Second
	smallPass = 8 << 20
	maxPasses = 6
	// moveInterval is the time between two looks at a move's record, and progressInterval between two reports of a pass.
	moveInterval     = 25 * time.Millisecond
	progressInterval = 200 * time.Millisecond
	// startPatience is how long a command waits for the moved tasks to run.
	startPatience = time.Minute
)

// A moveJob is one request for a move or a restore.
type moveJob struct {
	*Cluster
	tell  func(types.VolumeEvent)
	req   volumes.MoveRequest
	names map[string]string // of the nodes, by ID
}

func (j *moveJob) step(format string, args ...any) {
	j.tell(types.VolumeEvent{Step: fmt.Sprintf(format, args...)})
}

func (j *moveJob) warn(format string, args ...any) {
	j.tell(types.VolumeEvent{Warning: fmt.Sprintf(format, args...)})
}

// findNodeID returns the ID of the node with this name or ID, or "" for "".
func (c *Cluster) findNodeID(ctx context.Context, input string) (string, error) {
	return onManager(ctx, c.localNode, func(ctx context.Context, ctl swarmapi.ControlClient) (string, error) {
		if input == "" {
			return "", nil
		}
		n, err := nodeKind.find(ctx, ctl, input)
		if err != nil {
			return "", err
		}
		return n.ID, nil
	})
}

func (c *Cluster) newMoveJob(ctx context.Context, volume, to string, tell func(types.VolumeEvent)) (j *moveJob, err error) {
	if !model.IsVolumeName(volume) {
		return nil, invalid("%q is not the name of a volume", volume)
	}
	j = &moveJob{Cluster: c, tell: tell, req: volumes.MoveRequest{Volume: volume}}
	j.req.To, err = c.findNodeID(ctx, to)
	return j, err
}

// plan asks the nodes for their volumes, and passes decide the request with their answers.
func (j *moveJob) plan(ctx context.Context, decide func(store.ReadTx, volumes.MoveRequest) (*volumes.Move, []*swarmapi.Task, error)) (m *volumes.Move, tasks []*swarmapi.Task, err error) {
	var ids []string
	j.names = make(map[string]string)
	j.view(func(tx store.ReadTx) {
		nodes, _ := store.FindNodes(tx, store.All) // it fails only for other selectors
		for _, n := range nodes {
			ids, j.names[n.ID] = append(ids, n.ID), spec.Hostname(n)
		}
	})
	// A node lists the volumes that no service has used only if it is asked for them by name. The plan may need more names.
	err = errManagerNotReady
	for asked, wanted := 0, []string{j.req.Volume}; len(wanted) > asked; {
		j.req.Answers = j.finder.FindVolumes(ctx, ids, model.VolumeQuery{Names: wanted, All: true})
		j.view(func(tx store.ReadTx) { m, tasks, err = decide(tx, j.req) })
		if asked = len(wanted); m != nil {
			wanted = m.Names()
		}
	}
	return m, tasks, err
}

// MoveVolume moves a volume and its tasks to another node, and returns when they run there. If ctx ends while the tasks
// still run on the old node, nothing has changed. Later the leader completes the move by itself.
func (c *Cluster) MoveVolume(ctx context.Context, req types.VolumeMove, tell func(types.VolumeEvent)) error {
	if req.To == "" {
		return invalid("name the node to which volume %s is to move", req.Volume)
	}
	j, err := c.newMoveJob(ctx, req.Volume, req.To, tell)
	if err != nil {
		return err
	}
	if j.req.From, err = c.findNodeID(ctx, req.From); err != nil {
		return err
	}
	if err := j.awaitEarlier(ctx); err != nil {
		return err
	}
	m, tasks, err := j.plan(ctx, volumes.PlanMove)
	if err == nil && m != nil {
		if err := j.prepare(ctx, m, tasks); err != nil {
			return fmt.Errorf("%w. Nothing has changed: the volume is on node %s", err, j.names[m.From])
		}
		m, tasks, err = j.plan(ctx, volumes.PlanMove) // the copy may have taken hours
	}
	if err != nil {
		return err
	}
	if m == nil {
		j.step("Volume %s is on node %s already.", req.Volume, j.names[j.req.To])
		return nil
	}
	j.step("Stopping the tasks, and copying the last changes")
	return j.carryOut(ctx, m, tasks)
}

// awaitEarlier waits for the moves of the volume that are under way, as after an interrupted command.
func (j *moveJob) awaitEarlier(ctx context.Context) error {
	var moves []*volumes.Move
	j.view(func(tx store.ReadTx) { moves = volumes.ReadMoves(tx) })
	for _, m := range moves {
		if m.Phase != volumes.PhaseFailed && slices.Contains(m.Names(), j.req.Volume) {
			j.step("Waiting for an earlier move of volume %s", j.req.Volume)
			if _, err := j.follow(ctx, m.ID); err != nil {
				return err
			}
		}
	}
	return nil
}

// prepare does all that can be done while the tasks run.
func (j *moveJob) prepare(ctx context.Context, m *volumes.Move, tasks []*swarmapi.Task) error {
	with := ""
	if len(tasks) > 0 {
		with = ", with " + taskSlots(tasks)
	}
	j.step("Moving volume %s from node %s to node %s%s", strings.Join(m.Names(), ", "), j.names[m.From], j.names[m.To], with)
	g, ctx := errgroup.WithContext(ctx)
	running := slices.ContainsFunc(tasks, func(t *swarmapi.Task) bool { return t.NodeID != "" })
	fetched := make(chan struct{})
	g.Go(func() error { defer close(fetched); return j.fetchImages(ctx, m.To, tasks) })
	g.Go(func() error {
		for pass, before := 1, int64(0); pass <= maxPasses; pass++ {
			start := time.Now()
			sent, err := j.copyPass(ctx, m, pass)
			if err != nil {
				return err
			}
			if <-fetched; !running || time.Since(start) < quickPass || pass > 1 && (sent < smallPass || sent >= before) {
				break
			}
			before = sent
		}
		return nil
	})
	return g.Wait()
}

func taskSlots(tasks []*swarmapi.Task) string {
	names := make([]string, len(tasks))
	for i, t := range tasks {
		names[i] = volumes.SlotName(t)
	}
	slices.Sort(names)
	return strings.Join(slices.Compact(names), ", ")
}

func (j *moveJob) fetchImages(ctx context.Context, nodeID string, tasks []*swarmapi.Task) error {
	fetched := make(map[string]bool)
	for _, t := range tasks {
		c, auth := t.Spec.GetContainer(), ""
		if c.PullOptions != nil {
			auth = c.PullOptions.RegistryAuth
		}
		if !fetched[c.Image] {
			if err := j.copier.FetchImage(ctx, nodeID, c.Image, auth); err != nil {
				return fmt.Errorf("node %s cannot get the image of %s: %w", j.names[nodeID], volumes.SlotName(t), err)
			}
		}
		fetched[c.Image] = true
	}
	return nil
}

// copyPass copies the changes of each volume, and returns the bytes that it has sent.
func (j *moveJob) copyPass(ctx context.Context, m *volumes.Move, pass int) (sent int64, err error) {
	for _, v := range m.Volumes {
		var last model.CopyProgress
		describe := func() string {
			return fmt.Sprintf("Pass %d over %s: %d files, %s read, %s sent", pass, v.Name, last.Files, units.HumanSize(float64(last.Bytes)), units.HumanSize(float64(last.Sent)))
		}
		sometimes := rate.Sometimes{Interval: progressInterval}
		err := j.copier.Copy(ctx, m.Source(v), m.Target(v), func(p model.CopyProgress) {
			last = p
			sometimes.Do(func() { j.tell(types.VolumeEvent{Progress: describe()}) })
		})
		if err != nil {
			return 0, fmt.Errorf("volume %s: %w", v.Name, err)
		}
		j.step("%s", describe())
		sent += last.Sent
	}
	return sent, nil
}

// carryOut hands a move to the leader, and waits for its end and for the tasks.
func (j *moveJob) carryOut(ctx context.Context, m *volumes.Move, tasks []*swarmapi.Task) error {
	name, data := m.Encode()
	resp, err := onManager(ctx, j.localNode, func(ctx context.Context, ctl swarmapi.ControlClient) (*swarmapi.CreateResourceResponse, error) {
		return createResource(ctx, ctl, volumes.MoveKind, name, data)
	})
	if err != nil {
		return fmt.Errorf("%w: repeat the command", storeError(err))
	}
	failure, err := j.follow(ctx, resp.Resource.ID)
	if err != nil {
		return err
	}
	if failure != "" {
		return errors.New(failure)
	}
	j.step("Volume %s is on node %s.", strings.Join(m.Names(), ", "), j.names[m.To])
	return j.awaitStart(ctx, tasks, resp.Resource.Meta.Version.Index)
}

// follow returns when the leader has completed a move, or given it up. It does not wait for a node that is slow to
// delete the original.
func (j *moveJob) follow(ctx context.Context, id string) (failure string, err error) {
	told, switched := "", false
	for backoff.Sleep(ctx, moveInterval) {
		// The leader answers. This manager's own store may not have the record yet.
		resp, err := onManager(ctx, j.localNode, func(ctx context.Context, ctl swarmapi.ControlClient) (*swarmapi.GetResourceResponse, error) {
			return ctl.GetResource(ctx, &swarmapi.GetResourceRequest{ResourceID: id})
		})
		if isNotFound(err) {
			return "", nil
		}
		delay := "no leader answers"
		if err == nil {
			switch m := volumes.DecodeMove(resp.Resource); {
			case m.Phase == volumes.PhaseFailed:
				return m.Error, nil
			case m.Phase == volumes.PhaseMoved && m.Error != "":
				j.warn("%s. It no longer counts, and the leader deletes it when it can", m.Error)
				return "", nil
			case m.Phase == volumes.PhaseMoved && !m.FromBackup && !switched:
				j.step("Starting the tasks, and deleting the original")
				switched = true
				fallthrough
			default:
				delay = m.Error
			}
		}
		if delay != "" && delay != told {
			j.step("Waiting: %s. The swarm goes on by itself, also if you end this command.", delay)
			told = delay
		}
	}
	return "", ctx.Err()
}

// awaitStart waits until the slots of some tasks run again. Tasks that have changed since a version of the store are new.
func (j *moveJob) awaitStart(ctx context.Context, moved []*swarmapi.Task, since uint64) error {
	patient, cancel := context.WithTimeout(ctx, startPatience)
	defer cancel()
	for _, old := range moved {
		for {
			done, err := j.checkSlot(old, since)
			if err != nil {
				return err
			}
			if done {
				break
			}
			if !backoff.Sleep(patient, moveInterval) {
				j.warn(`%s does not run yet: see "ovnd service ps --no-trunc %s"`, volumes.SlotName(old), old.ServiceAnnotations.Name)
				return ctx.Err()
			}
		}
	}
	return nil
}

// checkSlot reports whether there is no more reason to wait for the successor of a task.
func (j *moveJob) checkSlot(old *swarmapi.Task, since uint64) (done bool, err error) {
	var slot []*swarmapi.Task
	j.view(func(tx store.ReadTx) { slot, _ = store.FindTasks(tx, store.BySlot(old.ServiceID, old.Slot)) }) // it fails only for other selectors
	name := volumes.SlotName(old)
	for _, t := range slot {
		switch isNew := t.Meta.Version.Index > since && (t.ID != old.ID || old.NodeID == ""); {
		case !isNew:
		case t.Status.State == swarmapi.TaskStateRunning && isCurrent(t):
			j.step("%s runs on node %s.", name, j.names[t.NodeID])
			return true, nil
		case t.NodeID != old.NodeID && (t.Status.State == swarmapi.TaskStateFailed || t.Status.State == swarmapi.TaskStateRejected):
			return true, fmt.Errorf(`%s fails on node %s: %s. "ovnd volume move" can take the volume to another node`, name, j.names[t.NodeID], t.Status.Err)
		case t.Status.State == swarmapi.TaskStateCompleted && t.NodeID != old.NodeID:
			return true, nil
		case isCurrent(t) && volumes.WaitsForUser(t):
			volumes.ExplainMoved([]*swarmapi.Task{t})
			j.warn("%s is %s", name, t.Status.Err)
			return true, nil
		}
	}
	return !slices.ContainsFunc(slot, func(t *swarmapi.Task) bool { return t.DesiredState <= swarmapi.TaskStateRunning }), nil
}

// RestoreVolume makes a volume of a backup the one that the swarm's services use, and returns when they run with it.
// archive is the stream of backup.Reader.WriteVolume.
func (c *Cluster) RestoreVolume(ctx context.Context, req types.VolumeRestore, archive io.Reader, tell func(types.VolumeEvent)) error {
	j, err := c.newMoveJob(ctx, req.Volume, req.Node, tell)
	if err != nil {
		return err
	}
	j.req.From, j.req.Replace = req.Origin, req.Replace
	self := c.NodeID()
	decide := func(tx store.ReadTx, req volumes.MoveRequest) (*volumes.Move, []*swarmapi.Task, error) {
		return volumes.PlanRestore(tx, req, self)
	}
	m, _, err := j.plan(ctx, decide)
	if err != nil || req.DryRun {
		return err
	}
	receipt, losses, err := c.copier.Stage(ctx, archive, m.Target(m.Volumes[0]))
	if err != nil {
		return fmt.Errorf("node %s: %w", j.names[m.To], err)
	}
	j.req.To = m.To
	m, tasks, err := j.plan(ctx, decide) // a task may have created the volume meanwhile
	if err != nil {
		return err
	}
	for _, loss := range losses {
		j.warn("not restored: %s", loss)
	}
	m.Volumes[0].Receipt = receipt
	if name := j.names[m.From]; name != "" && m.From != m.To {
		j.step("The copy of volume %s on node %s stays there, and no longer counts.", req.Volume, name)
	}
	return j.carryOut(ctx, m, tasks)
}

// HeldTasks returns the slots that volumes keep on a node.
func (c *Cluster) HeldTasks(ctx context.Context, node string) (held types.HeldTasks, err error) {
	id, err := c.findNodeID(ctx, node)
	if err == nil {
		c.view(func(tx store.ReadTx) { held, err = volumes.Holding(tx, id) })
	}
	return held, err
}
