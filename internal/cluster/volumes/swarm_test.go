package volumes

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/orchestrator/replicated"
	"github.com/moby/swarmkit/v2/manager/scheduler"
	"github.com/moby/swarmkit/v2/manager/state/store"
	"github.com/moby/swarmkit/v2/manager/state/testutils"

	"github.com/ovnd/ovnd/internal/cluster/inspect"
	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/model"
)

// A testSwarm has SwarmKit's store, orchestrator and scheduler, and a Placer, in virtual time. It plays the allocator and
// the nodes itself. A volume's content is a list of rows, and each task adds its ID when it starts. A node's ID is its name.
type testSwarm struct {
	t      *testing.T
	store  *store.MemoryStore
	placer *Placer

	begun    map[string]bool
	term     context.Context
	stepDown func()

	mu     sync.Mutex
	disks  map[model.VolumeAt]*model.NodeVolume
	rows   map[model.VolumeAt][]string
	labels map[string]map[string]string // of the volumes that have been copied, by name
	staged map[model.VolumeAt][]string
	// receipts has the receipt of each staged or committed copy.
	receipts map[model.VolumeAt]string
	// fault is called before and after each call of the copier, which fails with its error. It may be nil.
	fault func() error
}

// inSwarm runs a test in a swarm of these nodes. The first is the manager.
func inSwarm(t *testing.T, nodes string, test func(*testSwarm)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		s := &testSwarm{
			t: t, store: store.NewMemoryStore(new(testutils.MockProposer)), disks: make(map[model.VolumeAt]*model.NodeVolume),
			rows: make(map[model.VolumeAt][]string), staged: make(map[model.VolumeAt][]string), receipts: make(map[model.VolumeAt]string),
			labels: make(map[string]map[string]string),
		}
		s.elect()
		defer func() { s.stepDown(); _ = s.store.Close() }()
		for name := range strings.FieldsSeq(nodes) {
			s.join(name)
		}
		s.changeNode(strings.Fields(nodes)[0], func(n *swarmapi.Node) { n.Role = swarmapi.NodeRoleManager })
		test(s)
	})
}

// elect replaces all that runs on the leader.
func (s *testSwarm) elect() {
	if s.stepDown != nil {
		s.stepDown()
	}
	term, cancel := context.WithCancel(s.t.Context())
	o, sched := replicated.NewReplicatedOrchestrator(s.store), scheduler.New(s.store)
	go func() { _ = o.Run(s.t.Context()) }()
	go func() { _ = sched.Run(s.t.Context()) }()
	s.term, s.stepDown = term, func() { cancel(); o.Stop(); sched.Stop(); synctest.Wait() }
	s.placer, s.begun = &Placer{Finder: s, Copier: s}, make(map[string]bool)
	synctest.Wait()
}

func (s *testSwarm) write(change func(store.Tx) error) {
	s.t.Helper()
	if err := s.store.Update(change); err != nil {
		s.t.Fatal(err)
	}
	s.settle()
}

// settle lets twelve seconds pass, which covers the restart delay.
func (s *testSwarm) settle() {
	s.t.Helper()
	for range 12 {
		s.round()
	}
}

func (s *testSwarm) round() {
	s.t.Helper()
	synctest.Wait()
	if err := errors.Join(markOutages(s.store), s.placer.placeTasks(s.term, s.store)); err != nil && !errors.Is(err, store.ErrSequenceConflict) {
		s.t.Fatal(err)
	}
	for _, m := range dueMoves(s.store, s.begun) {
		go (&mover{Move: m, log: slog.New(slog.DiscardHandler), store: s.store, finder: s, copier: s}).run(s.term)
	}
	synctest.Wait()
	if err := s.store.Update(s.runTasks); err != nil {
		s.t.Fatal(err)
	}
	time.Sleep(time.Second)
}

func (s *testSwarm) runTasks(tx store.Tx) error {
	tasks, _ := store.FindTasks(tx, store.All)
	for _, t := range tasks {
		switch n, state := store.GetNode(tx, t.NodeID), t.Status.State; {
		case state == swarmapi.TaskStateNew && !IsHeld(t):
			t.Status.State = swarmapi.TaskStatePending
		case n == nil && t.NodeID != "" && state <= swarmapi.TaskStateRunning:
			t.Status = swarmapi.TaskStatus{State: swarmapi.TaskStateOrphaned}
		case n == nil || n.Status.State != swarmapi.NodeStatus_READY || state < swarmapi.TaskStateAssigned || state > swarmapi.TaskStateRunning:
			continue
		case t.DesiredState > swarmapi.TaskStateRunning && state == swarmapi.TaskStateRunning && t.Status.Message != "stopping":
			t.Status.Message = "stopping" // it takes a round
		case t.DesiredState > swarmapi.TaskStateRunning:
			t.Status.State = swarmapi.TaskStateShutdown
		case t.DesiredState == swarmapi.TaskStateRunning && state < swarmapi.TaskStateRunning:
			t.Status.State, t.Status.RuntimeStatus = swarmapi.TaskStateRunning, &swarmapi.TaskStatus_Container{Container: new(swarmapi.ContainerStatus)}
			for _, volume := range spec.TaskVolumes(t) {
				s.fill(t.NodeID, volume, t.ID).OfService = true
			}
		default:
			continue
		}
		if err := store.UpdateTask(tx, t); err != nil {
			return err
		}
	}
	return nil
}

// fill creates a volume if there is none, and adds rows to it.
func (s *testSwarm) fill(node, volume string, rows ...string) *model.NodeVolume {
	s.mu.Lock()
	defer s.mu.Unlock()
	at := model.VolumeAt{NodeID: node, Name: volume}
	if s.disks[at] == nil {
		s.disks[at] = &model.NodeVolume{Name: volume}
	}
	s.rows[at] = append(s.rows[at], rows...)
	return s.disks[at]
}

func (s *testSwarm) content(node, volume string) []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.rows[model.VolumeAt{NodeID: node, Name: volume}])
}

func (s *testSwarm) erase(at model.VolumeAt) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.disks, at)
	delete(s.rows, at)
}

func (s *testSwarm) join(name string, engineLabels ...string) {
	labels := map[string]string{inspect.LabelMoves: "true"}
	for _, label := range engineLabels {
		labels[label] = "true"
	}
	s.write(func(tx store.Tx) error {
		return store.CreateNode(tx, &swarmapi.Node{ID: name, Status: swarmapi.NodeStatus{State: swarmapi.NodeStatus_READY}, Description: &swarmapi.NodeDescription{
			Hostname: name, Platform: new(swarmapi.Platform), Resources: &swarmapi.Resources{MemoryBytes: 1 << 30}, Engine: &swarmapi.EngineDescription{Labels: labels},
		}})
	})
}

func (s *testSwarm) changeNode(name string, change func(*swarmapi.Node)) {
	s.write(func(tx store.Tx) error { n := store.GetNode(tx, name); change(n); return store.UpdateNode(tx, n) })
}

func (s *testSwarm) setState(name string, state swarmapi.NodeStatus_State) {
	s.changeNode(name, func(n *swarmapi.Node) { n.Status.State = state })
}

func (s *testSwarm) setAvailability(name string, a swarmapi.NodeSpec_Availability) {
	s.changeNode(name, func(n *swarmapi.Node) { n.Spec.Availability = a })
}

// choose labels a node as a user does.
func (s *testSwarm) choose(name, volume string) {
	s.changeNode(name, func(n *swarmapi.Node) { setLabel(n, spec.LabelVolumePrefix+volume, "") })
}

func (s *testSwarm) removeNode(name string) {
	s.write(func(tx store.Tx) error { return errors.Join(store.DeleteNode(tx, name), s.runTasks(tx)) })
}

type option = func(*swarmapi.ServiceSpec)

// mounting adds volumes. A name that ends in ":ro" is read-only.
func mounting(volumes ...string) option {
	return func(s *swarmapi.ServiceSpec) {
		for _, volume := range volumes {
			name, readOnly := strings.CutSuffix(volume, ":ro")
			c := s.Task.GetContainer()
			c.Mounts = append(c.Mounts, swarmapi.Mount{Type: swarmapi.MountTypeVolume, Source: name, Target: "/" + name, ReadOnly: readOnly})
		}
	}
}

func labelled(key, value string) option {
	return func(s *swarmapi.ServiceSpec) { s.Annotations.Labels[key] = value }
}

func placed(maxReplicas uint64, constraints ...string) option {
	return func(s *swarmapi.ServiceSpec) {
		s.Task.Placement = &swarmapi.Placement{Constraints: constraints, MaxReplicas: maxReplicas}
	}
}

func restarted(s *swarmapi.ServiceSpec) { s.Task.ForceUpdate++ }

// deploy creates a service with one replica, or updates it. It waits for an update of up to three slots.
func (s *testSwarm) deploy(name string, options ...option) {
	s.t.Helper()
	s.write(func(tx store.Tx) error {
		service, save := store.GetService(tx, name), store.UpdateService
		if service == nil {
			service, save = &swarmapi.Service{ID: name, SpecVersion: &swarmapi.Version{}}, store.CreateService
			service.Spec.Annotations = swarmapi.Annotations{Name: name, Labels: make(map[string]string)}
			service.Spec.Task.Runtime = &swarmapi.TaskSpec_Container{Container: new(swarmapi.ContainerSpec)}
			scale(1)(&service.Spec)
		}
		for _, o := range options {
			o(&service.Spec)
		}
		service.SpecVersion, service.UpdateStatus = &swarmapi.Version{Index: service.SpecVersion.Index + 1}, nil
		return save(tx, service)
	})
	s.settle()
}

// deployOn creates a service while only one node takes tasks.
func (s *testSwarm) deployOn(node, name string, options ...option) {
	s.deploy(name, append(options, placed(0, "node.id=="+node))...)
	s.deploy(name, placed(0))
}

func (s *testSwarm) remove(name string) {
	s.write(func(tx store.Tx) error {
		tasks, err := store.FindTasks(tx, store.ByServiceID(name))
		for _, t := range tasks {
			err = errors.Join(err, store.DeleteTask(tx, t.ID))
		}
		return errors.Join(err, store.DeleteService(tx, name))
	})
}

// current returns the wanted tasks of a service, by slot.
func (s *testSwarm) current(name string) (tasks []*swarmapi.Task) {
	s.store.View(func(tx store.ReadTx) { tasks, _ = store.FindTasks(tx, store.ByServiceID(name)) })
	tasks = slices.DeleteFunc(tasks, func(t *swarmapi.Task) bool { return !isWanted(t) })
	slices.SortFunc(tasks, func(a, b *swarmapi.Task) int { return int(a.Slot) - int(b.Slot) })
	ExplainMoved(tasks)
	return tasks
}

// places returns the node of each slot, or "-" for one that does not run.
func (s *testSwarm) places(name string) (nodes []string) {
	for _, t := range s.current(name) {
		if nodes = append(nodes, "-"); t.Status.State == swarmapi.TaskStateRunning {
			nodes[len(nodes)-1] = t.NodeID
		}
	}
	return nodes
}

// expect checks where the slots run, and that a task says each of the texts.
func (s *testSwarm) expect(name, places string, texts ...string) {
	s.t.Helper()
	said := ""
	for _, t := range s.current(name) {
		said += t.Status.Err
	}
	lacks := slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(said, text) })
	if got := strings.Join(s.places(name), " "); got != places || lacks || len(texts) == 0 && said != "" {
		s.t.Fatalf("%s runs on %q and says %q, want %q and %q", name, got, said, places, texts)
	}
}

// expectSpread checks the sorted nodes of a service, and returns them by slot.
func (s *testSwarm) expectSpread(name, sorted string) string {
	s.t.Helper()
	places := s.places(name)
	if got := strings.Join(slices.Sorted(slices.Values(places)), " "); got != sorted {
		s.expect(name, sorted)
	}
	return strings.Join(places, " ")
}

func (s *testSwarm) isReady(id string) (ready bool) {
	s.store.View(func(tx store.ReadTx) {
		n := store.GetNode(tx, id)
		ready = n != nil && n.Status.State == swarmapi.NodeStatus_READY
	})
	return ready
}

// FindVolumes implements model.VolumeFinder.
func (s *testSwarm) FindVolumes(_ context.Context, ids []string, q model.VolumeQuery) map[string]model.VolumeAnswer {
	answers := make(map[string]model.VolumeAnswer)
	for _, id := range ids {
		if answers[id] = (model.VolumeAnswer{}); !s.isReady(id) {
			answers[id] = model.VolumeAnswer{Err: errors.New("it is down")}
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for at, v := range s.disks {
		if a, asked := answers[at.NodeID]; asked && a.Err == nil && (q.All || slices.Contains(q.Names, at.Name)) {
			v.Size = int64(len(s.rows[at]))
			answers[at.NodeID] = model.VolumeAnswer{Volumes: append(a.Volumes, *v)}
		}
	}
	return answers
}

// call makes a call of the copier, between two chances for a fault.
func (s *testSwarm) call(ctx context.Context, nodes []string, do func() error) error {
	for _, step := range []func() error{s.fault, do, s.fault} {
		if step != nil {
			if err := errors.Join(ctx.Err(), step()); err != nil {
				return err
			}
		}
		if slices.ContainsFunc(nodes, func(id string) bool { return !s.isReady(id) }) {
			return errors.New("it is down")
		}
	}
	return nil
}

// Finish implements model.VolumeCopier.
func (s *testSwarm) Finish(ctx context.Context, from, to model.VolumeAt) (receipt string, err error) {
	return receipt, s.call(ctx, []string{from.NodeID, to.NodeID}, func() error {
		s.store.View(func(tx store.ReadTx) {
			tasks, _ := store.FindTasks(tx, store.ByNodeID(from.NodeID))
			if slices.ContainsFunc(tasks, func(t *swarmapi.Task) bool { return isRunning(t) && slices.Contains(spec.TaskVolumes(t), from.Name) }) {
				s.t.Errorf("the last pass over %v begins while a task uses it", from)
			}
		})
		receipt = s.stage(to, s.content(from.NodeID, from.Name))
		s.mu.Lock()
		defer s.mu.Unlock()
		s.labels[to.Name] = s.disks[from].Labels
		return nil
	})
}

func (s *testSwarm) stage(to model.VolumeAt, rows []string) (receipt string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.staged[to], s.receipts[to] = rows, fmt.Sprint(to, rows)
	return s.receipts[to]
}

// Commit implements model.VolumeCopier.
func (s *testSwarm) Commit(ctx context.Context, to model.VolumeAt, receipt string, replace bool) error {
	return s.call(ctx, []string{to.NodeID}, func() error {
		s.mu.Lock()
		defer s.mu.Unlock()
		switch rows, isStaged := s.staged[to]; {
		case s.receipts[to] != receipt:
			return model.ErrNotStaged
		case isStaged && s.disks[to] != nil && !replace:
			return cerrdefs.ErrConflict
		case isStaged:
			s.disks[to], s.rows[to] = &model.NodeVolume{Name: to.Name, OfService: true, Labels: s.labels[to.Name]}, rows
			delete(s.staged, to)
		}
		return nil
	})
}

// Retire implements model.VolumeCopier.
func (s *testSwarm) Retire(ctx context.Context, from model.VolumeAt, _ string) error {
	return s.call(ctx, []string{from.NodeID}, func() error { s.erase(from); return nil })
}

func (*testSwarm) Copy(context.Context, model.VolumeAt, model.VolumeAt, func(model.CopyProgress)) error {
	return errors.ErrUnsupported
}

func (*testSwarm) Stage(context.Context, io.Reader, model.VolumeAt) (string, []string, error) {
	return "", nil, errors.ErrUnsupported
}

func (*testSwarm) FetchImage(context.Context, string, string, string) error {
	return errors.ErrUnsupported
}

// request plans a move or a restore as a manager does.
func (s *testSwarm) request(req MoveRequest, plan func(store.ReadTx, MoveRequest) (*Move, []*swarmapi.Task, error)) (m *Move, err error) {
	var nodes []*swarmapi.Node
	s.store.View(func(tx store.ReadTx) { nodes, _ = store.FindNodes(tx, store.All) })
	var ids []string
	for _, n := range nodes {
		ids = append(ids, n.ID)
	}
	req.Answers = s.FindVolumes(s.term, ids, model.VolumeQuery{All: true})
	s.store.View(func(tx store.ReadTx) { m, _, err = plan(tx, req) })
	return m, err
}

func (s *testSwarm) move(volume, to string) {
	s.t.Helper()
	m, err := s.request(MoveRequest{Volume: volume, To: to}, PlanMove)
	if err != nil {
		s.t.Fatal(err)
	}
	s.write(m.create)
}

func (s *testSwarm) restoreVolume(req MoveRequest, rows ...string) error {
	m, err := s.request(req, func(tx store.ReadTx, req MoveRequest) (*Move, []*swarmapi.Task, error) {
		return PlanRestore(tx, req, "a")
	})
	if err == nil {
		m.Volumes[0].Receipt = s.stage(m.Target(m.Volumes[0]), rows)
		s.write(m.create)
	}
	return err
}

// nodesWith returns the nodes that have a volume on their disks.
func (s *testSwarm) nodesWith(volume string) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	var nodes []string
	for at := range maps.Keys(s.disks) {
		if at.Name == volume {
			nodes = append(nodes, at.NodeID)
		}
	}
	return strings.Join(slices.Sorted(slices.Values(nodes)), " ")
}
