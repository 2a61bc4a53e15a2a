package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/ca"
	"github.com/moby/swarmkit/v2/manager"
	"github.com/moby/swarmkit/v2/manager/encryption"
	"github.com/moby/swarmkit/v2/manager/state/raft/storage"
	"github.com/moby/swarmkit/v2/manager/state/store"
	"go.etcd.io/raft/v3/raftpb"
)

// A Backup is the swarm's whole store at one instant. It contains all secrets and the key of the
// swarm's CA.
type Backup struct {
	SwarmID string
	NodeID  string // of the manager that made it
	// Store is SwarmKit's StoreSnapshot in protobuf encoding. With Locked it is encrypted by the
	// swarm's unlock key.
	Store  []byte
	Locked bool
	// Services says what the store lacks. Restore ignores it.
	Services []BackupService
	// Nodes are the other nodes, and Spares this manager's unused copies from an earlier restore. Restore
	// ignores both.
	Nodes  []BackupNode
	Spares []VolumeCopy
	// IsOutdated reports whether a service has used another copy of a volume later than a node's.
	IsOutdated func(nodeID, volume string) bool `json:"-"`
}

// Backup returns the store of this manager. It needs no quorum.
func (c *Cluster) Backup() (*Backup, error) {
	if _, err := c.controlClient(); err != nil {
		return nil, err
	}
	node := c.raftNode()
	if node == nil {
		return nil, errManagerNotReady
	}
	var snapshot *swarmapi.StoreSnapshot
	var err error
	s := node.MemoryStore()
	s.View(func(tx store.ReadTx) { snapshot, err = s.Save(tx) })
	if err != nil {
		return nil, err
	}
	b := &Backup{NodeID: c.NodeID()}
	if checkSnapshot(snapshot, b.NodeID) != nil {
		return nil, errManagerNotReady // it has just joined
	}
	if _, err := signingCA(snapshot.Clusters[0], ca.DefaultNodeCertExpiration); err != nil {
		return nil, fmt.Errorf("a backup of this swarm would be impossible to restore: %w", err)
	}
	b.SwarmID = snapshot.Clusters[0].ID
	b.Services = backupServices(snapshot.Services)
	b.describeVolumes(snapshot)
	if b.Store, err = snapshot.Marshal(); err != nil {
		return nil, err
	}
	if key := unlockKeyOf(snapshot.Clusters[0]); key != nil {
		encrypter, _ := encryption.Defaults(key, false)
		b.Locked = true
		b.Store, err = encryption.Encrypt(b.Store, encrypter)
	}
	return b, err
}

func checkSnapshot(s *swarmapi.StoreSnapshot, nodeID string) error {
	if len(s.Clusters) != 1 || !slices.ContainsFunc(s.Nodes, func(n *swarmapi.Node) bool { return n.ID == nodeID }) {
		return errors.New("it lacks the swarm or its manager")
	}
	return nil
}

// open decrypts and parses the store.
func (b *Backup) open(unlockKey string) (*swarmapi.StoreSnapshot, error) {
	data := b.Store
	if b.Locked {
		if unlockKey == "" {
			return nil, errors.New("the backup is of a swarm with autolock: use --unlock-key-file to give the unlock key that was valid when the backup was made")
		}
		key, err := encryption.ParseHumanReadableKey(strings.TrimSpace(unlockKey))
		if err == nil {
			_, decrypter := encryption.Defaults(key, false)
			data, err = encryption.Decrypt(data, decrypter)
		}
		if err != nil {
			return nil, errors.New("--unlock-key-file: this is not the key that the swarm had at the time of the backup")
		}
	}
	s := new(swarmapi.StoreSnapshot)
	if err := cmp.Or(s.Unmarshal(data), checkSnapshot(s, b.NodeID)); err != nil {
		return nil, fmt.Errorf("the backup is damaged: %w", err)
	}
	return s, nil
}

// Restore writes the state of the backup's manager to cfg.StateDir, which must not exist. A
// Cluster with that state is the same node, at the addresses of cfg, and the swarm's only manager.
// unlockKey is needed if the backup is Locked.
func (b *Backup) Restore(cfg Config, unlockKey string) error {
	snapshot, err := b.open(unlockKey)
	if err != nil {
		return err
	}
	cl := snapshot.Clusters[0]
	sc := startConfig{DataPathPort: uint16(cl.VXLANUDPPort)}
	(&Cluster{localNode: &localNode{cfg: cfg}}).overrideAddrs(&sc)
	if err := cmp.Or(sc.completeAddrs(), os.Mkdir(cfg.StateDir, 0o700)); err != nil {
		return err
	}
	d := &stateDir{path: cfg.StateDir}
	if err := cmp.Or(sc.checkLocal(), d.checkSpace()); err != nil {
		return err
	}
	keys := d.nodeKeys()
	if err := d.issueManagerCert(keys, cl, b.NodeID); err != nil {
		return err
	}
	deks, err := manager.NewRaftDEKManager(keys, false) // a manager with autolock encrypts them when it starts
	if err != nil {
		return err
	}
	keepOneManager(snapshot, b.NodeID)
	markRestored(snapshot.Nodes, b.NodeID)
	renumberKeys(cl, time.Now())
	self := &swarmapi.RaftMember{RaftID: uint64(rand.Int64()) + 1, NodeID: b.NodeID, Addr: sc.AdvertiseAddr.String()}
	if err := d.writeRaft(deks.GetKeys().CurrentDEK, self, snapshot); err != nil {
		return fmt.Errorf("write the raft log: %w", err)
	}
	return d.save(func() startConfig { return sc })
}

// renumberKeys gives the swarm's keys Lamport times that no node has seen. Agents compare only those, and the
// lost manager has used the backup's next times for other keys. The swarm's clock starts below 65,536 and
// ticks at a rotation, so it never catches up with the seconds of the real one.
func renumberKeys(cl *swarmapi.Cluster, now time.Time) {
	const ahead = 1 << 16 // for a machine whose clock is wrong
	shift := uint64(max(now.Unix()-int64(cl.EncryptionKeyLamportClock), ahead))
	cl.EncryptionKeyLamportClock += shift
	for _, key := range cl.NetworkBootstrapKeys {
		key.LamportTime += shift
	}
}

// keepOneManager makes all other nodes workers.
func keepOneManager(s *swarmapi.StoreSnapshot, nodeID string) {
	for _, n := range s.Nodes {
		role := swarmapi.NodeRoleWorker
		if n.ID == nodeID {
			role = swarmapi.NodeRoleManager
		}
		n.Role, n.Spec.DesiredRole, n.ManagerStatus = role, role, nil
	}
}

// writeRaft creates the log of a raft group whose only member is self, and whose state is s.
func (d *stateDir) writeRaft(dek []byte, self *swarmapi.RaftMember, s *swarmapi.StoreSnapshot) error {
	metadata, err := self.Marshal()
	if err != nil {
		return err
	}
	data, err := (&swarmapi.Snapshot{Membership: swarmapi.ClusterSnapshot{Members: []*swarmapi.RaftMember{self}}, Store: *s}).Marshal()
	if err != nil {
		return err
	}
	installHooks() // the size of the log's segments
	log := &storage.EncryptedRaftLogger{StateDir: d.file("raft"), EncryptionKey: dek}
	if err := log.BootstrapNew(metadata); err != nil {
		return err
	}
	defer log.Close(context.Background())
	index := lastVersion(s)
	err = log.SaveSnapshot(raftpb.Snapshot{Data: data, Metadata: raftpb.SnapshotMetadata{
		Index: index, Term: 1, ConfState: raftpb.ConfState{Voters: []uint64{self.RaftID}},
	}})
	if err != nil {
		return err
	}
	// SwarmKit campaigns when it has applied an entry. Without one it would wait for an election.
	return log.SaveEntries(raftpb.HardState{Term: 1, Commit: index + 1}, []raftpb.Entry{{Term: 1, Index: index + 1}})
}

// lastVersion returns the highest version in a store. Versions are indices of the raft log, and
// must keep growing.
func lastVersion(s *swarmapi.StoreSnapshot) uint64 {
	return max(1, highest(s.Nodes), highest(s.Services), highest(s.Networks), highest(s.Tasks), highest(s.Clusters),
		highest(s.Secrets), highest(s.Resources), highest(s.Extensions), highest(s.Configs), highest(s.Volumes))
}

func highest[T swarmapi.StoreObject](objects []T) (version uint64) {
	for _, o := range objects {
		version = max(version, o.GetMeta().Version.Index)
	}
	return version
}
