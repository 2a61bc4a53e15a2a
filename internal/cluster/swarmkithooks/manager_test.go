package swarmkithooks

import (
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager"
	swarmalloc "github.com/moby/swarmkit/v2/manager/allocator"
	"github.com/moby/swarmkit/v2/manager/keymanager"
	"github.com/moby/swarmkit/v2/manager/orchestrator/replicated"
	"github.com/moby/swarmkit/v2/manager/state/raft"
	"github.com/moby/swarmkit/v2/manager/state/store"
	swarmnode "github.com/moby/swarmkit/v2/node"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// A new option or method of SwarmKit may be the supported way to something that this package does.
func TestNoSupportedWay(t *testing.T) {
	for typ, known := range map[reflect.Type]string{
		reflect.TypeFor[swarmnode.Config](): `Hostname JoinAddr StateDir JoinToken ExternalCAs ForceNewCluster ListenControlAPI
			ListenRemoteAPI AdvertiseRemoteAPI NetworkProvider NetworkConfig Executor ElectionTick HeartbeatTick AutoLockManagers
			UnlockKey Availability PluginGetter FIPS`,
		reflect.TypeFor[swarmnode.Node](): `Agent BindRemote DowngradeKey Err IsStateDirty ListenControlSocket Manager NodeID Ready
			RemoteAPIAddr Remotes Start Stop RWMutex Lock Unlock RLock RUnlock RLocker TryLock TryRLock`,
		reflect.TypeFor[manager.Manager](): `Addr BindControl BindRemote IsStateDirty OnGetNetwork OnListNetworks RemovedFromRaft Run Stop`,
		reflect.TypeFor[raft.Node](): `Config CanRemoveMember Cancel ChangesBetween ClearData Done GetMemberByNodeID GetMemberlist
			GetNodeIDByRaftID GetVersion IsIDRemoved IsLeader IsMember Join JoinAndStart Leader LeaderConn Leave MemoryStore
			NodeRemoved ProcessRaftMessage ProposeValue ReadyForProposals RemoveMember ReportSnapshot ReportUnreachable
			ResolveAddress Run SetAddr Status StreamRaftMessage SubscribeLeadership SubscribePeers TransferLeadership UpdateNode
			WithContext RemovedFromRaft`,
		reflect.TypeFor[keymanager.KeyManager]():   `Run Stop`,
		reflect.TypeFor[replicated.Orchestrator](): `FixTask IsRelatedService Run SlotTuple Stop`,
	} {
		for _, name := range exportedNames(typ) {
			if !slices.Contains(strings.Fields(known), name) {
				t.Errorf("%v has gained %s: use it if it replaces a hook, and add it to this test", typ, name)
			}
		}
	}
}

// exportedNames returns the exported fields and methods of a struct.
func exportedNames(typ reflect.Type) (names []string) {
	for field := range typ.Fields() {
		if field.IsExported() {
			names = append(names, field.Name)
		}
	}
	for method := range reflect.PointerTo(typ).Methods() {
		names = append(names, method.Name)
	}
	return names
}

func TestManagerFields(t *testing.T) {
	if _, err := fieldsOf(new(manager.Manager)); err != nil {
		t.Error(err)
	}
	_, err := fieldsOf(&struct{ server int }{})
	for _, name := range []string{"raftNode", "server", "remoteListener"} {
		if err == nil || !strings.Contains(err.Error(), "no field "+name) {
			t.Errorf("%v, want an error that names %s", err, name)
		}
	}
}

func TestSupervisorOf(t *testing.T) {
	if s, err := supervisorOf(replicated.NewReplicatedOrchestrator(nil)); s == nil || err != nil {
		t.Errorf("the supervisor is %v: %v", s, err)
	}
}

func newStore(t *testing.T) *store.MemoryStore {
	s := store.NewMemoryStore(nil)
	t.Cleanup(func() { s.Close() })
	return s
}

func update(t *testing.T, s *store.MemoryStore, change func(store.Tx) error) {
	t.Helper()
	if err := s.Update(change); err != nil {
		t.Fatal(err)
	}
}

// The allocator keeps its vote for a task that is deleted.
func TestForgetVotes(t *testing.T) {
	m, s := new(manager.Manager), newStore(t)
	ForgetVotes(m) // it does not lead
	a := swarmalloc.New(s, nil)
	go a.Run(t.Context())
	defer a.Stop()
	allocate := func(id string) {
		update(t, s, func(tx store.Tx) error {
			return store.CreateTask(tx, &swarmapi.Task{ID: id, DesiredState: swarmapi.TaskStateRunning})
		})
		eventually.True(t, "the allocation of task "+id, func() (done bool) {
			s.View(func(tx store.ReadTx) { done = store.GetTask(tx, id).Status.State == swarmapi.TaskStatePending })
			return done
		})
	}
	allocate("deleted")
	update(t, s, func(tx store.Tx) error { return store.DeleteTask(tx, "deleted") })
	allocate("next") // so the allocator has seen the deletion
	b, err := ballotOf(a)
	if err != nil {
		t.Fatal(err)
	}
	hasVote := func() bool {
		b.Lock()
		defer b.Unlock()
		return len(b.votes["deleted"]) > 0
	}
	if !hasVote() {
		t.Error("the allocator forgets its votes itself: ForgetVotes is needless")
	}
	f, _ := fieldsOf(m)
	*f.allocator = a
	if ForgetVotes(m); hasVote() || len(b.voters) != 1 {
		t.Errorf("the votes are %v, and the voters %v", b.votes, b.voters)
	}
}

// A rotation of the key manager starts from its own copy of the keys, and not from the store's.
func TestStopKeyManager(t *testing.T) {
	m, s := new(manager.Manager), newStore(t)
	StopKeyManager(m) // it does not lead
	cluster := &swarmapi.Cluster{ID: "c", Spec: swarmapi.ClusterSpec{Annotations: swarmapi.Annotations{Name: store.DefaultClusterName}}}
	update(t, s, func(tx store.Tx) error { return store.CreateCluster(tx, cluster) })
	conf := keymanager.DefaultConfig()
	conf.RotationInterval = 10 * time.Millisecond
	f, _ := fieldsOf(m)
	*f.keyManager = keymanager.New(s, conf)
	ended := make(chan error)
	go func() { ended <- (*f.keyManager).Run(t.Context()) }()
	hasKeys := func() (has bool) {
		s.View(func(tx store.ReadTx) { has = len(store.GetCluster(tx, "c").NetworkBootstrapKeys) > 1 })
		return has
	}
	eventually.True(t, "the first keys", hasKeys)
	update(t, s, func(tx store.Tx) error {
		cluster = store.GetCluster(tx, "c")
		cluster.NetworkBootstrapKeys = []*swarmapi.EncryptionKey{{Subsystem: "ours"}}
		return store.UpdateCluster(tx, cluster)
	})
	eventually.True(t, "the key manager overwrites our key, or else StopKeyManager may be needless", func() (gone bool) {
		s.View(func(tx store.ReadTx) {
			isOurs := func(k *swarmapi.EncryptionKey) bool { return k.Subsystem == "ours" }
			gone = !slices.ContainsFunc(store.GetCluster(tx, "c").NetworkBootstrapKeys, isOurs)
		})
		return gone
	})
	StopKeyManager(m)
	select {
	case <-ended:
	case <-time.After(eventually.Patience):
		t.Error("the key manager still runs")
	}
}
