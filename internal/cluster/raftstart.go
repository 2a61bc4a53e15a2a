package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/encryption"
	"github.com/moby/swarmkit/v2/manager/state/raft/storage"
	"go.etcd.io/etcd/server/v3/etcdserver/api/snap"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/etcd/server/v3/storage/wal/walpb"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"

	"github.com/ovnd/ovnd/internal/disk/statedir"
)

/* The raft log after a crash

etcd syncs entries, but keeps the commit index in memory until the next entry. Usually a restarted manager learns the
index from the others again. In three cases it cannot, so a start raises the index before SwarmKit reads the log:

  - The log ends the membership of the only other manager. That one may have deleted its log already, and would never
    vote again. Each committed entry needed both managers, so this log has all of them, and the other manager could
    commit nothing alone.
  - A snapshot from the leader is ahead of the index. Raft would panic.
  - --force-new-cluster discards the entries behind the index, although a command may have acknowledged them. */

// snapDir has the snapshots of the raft log.
const snapDir = "raft/snap-v3-encrypted"

// A storedLog has the parts of a raft log that decide who votes.
type storedLog struct {
	self     uint64 // raft's ID of this manager
	state    raftpb.HardState
	snapshot walpb.Snapshot // zero: none
	changes  []memberChange // after the snapshot
	last     uint64         // the highest index

	entries []raftpb.Entry // after the snapshot, encrypted
	keys    encryption.Decrypter
}

// A memberChange is an entry of the log that adds, moves or removes a manager.
type memberChange struct {
	raftpb.ConfChange
	index uint64
}

// prepareRaftLog repairs what a crash has left of a raft log. It reports whether the manager has to repeat its join.
func (d *stateDir) prepareRaftLog(ctx context.Context, forceNewCluster bool) (joinAgain bool, err error) {
	if d.isWorker() {
		return false, cmp.Or(d.dropRaftLog(), d.forgetUnprinted())
	}
	if !d.holdsCA() {
		return false, nil
	}
	l, err := d.readStoredLog()
	if err != nil {
		return false, nil // the node is locked, or SwarmKit reports the damage
	}
	if commit := l.commitIndex(forceNewCluster); commit > l.state.Commit {
		if err := d.saveCommit(ctx, l, commit); err != nil {
			return false, fmt.Errorf("the raft log: %w", err)
		}
	}
	return !forceNewCluster && !l.namesSelf(), nil
}

// dropRaftLog deletes what an interrupted demotion has left of the log. It would get in the way of the next promotion.
func (d *stateDir) dropRaftLog() error {
	if !d.has(walDir) && !d.has(snapDir) {
		return nil
	}
	return statedir.Swarm.Clear(d.path, os.RemoveAll, "raft")
}

// hasLogDir reports whether the node has the directory of a raft log. A demotion empties that before it removes it,
// whereas etcd and holdSegment keep a second file beside a log in use.
func (d *stateDir) hasLogDir() bool {
	files, err := os.ReadDir(d.file(walDir))
	return len(files) > 0 || err != nil && d.has(walDir)
}

// readStoredLog reads the log without changing it, so it needs no disk space.
func (d *stateDir) readStoredLog() (*storedLog, error) {
	deks, err := raftKeys(d.nodeKeys())
	if err != nil {
		return nil, err
	}
	l := new(storedLog)
	if s, err := snap.New(zap.NewNop(), d.file(snapDir)).Load(); err == nil {
		l.snapshot = walpb.Snapshot{Index: s.Metadata.Index, Term: s.Metadata.Term, ConfState: &s.Metadata.ConfState}
	} else if !errors.Is(err, snap.ErrNoSnapshot) {
		return nil, err
	}
	w, err := wal.OpenForRead(zap.NewNop(), d.file(walDir), l.snapshot)
	if err != nil {
		return nil, err
	}
	defer w.Close() //nolint:errcheck // it was only read
	metadata, state, entries, err := w.ReadAll()
	if err != nil {
		return nil, err
	}
	var self swarmapi.RaftMember
	if err := self.Unmarshal(metadata); err != nil {
		return nil, err
	}
	l.self, l.state, l.last = self.RaftID, state, l.snapshot.Index+uint64(len(entries))
	_, current := encryption.Defaults(deks.CurrentDEK, false)
	_, pending := encryption.Defaults(deks.PendingDEK, false)
	l.entries, l.keys = entries, encryption.NewMultiDecrypter(current, pending)
	return l, l.readChanges()
}

// latestCluster returns the last version of the swarm's object among the entries, even if it is not committed.
func (l *storedLog) latestCluster() (cl *swarmapi.Cluster, err error) {
	entries := slices.Clone(l.entries)
	for i := range entries {
		if entries[i].Data, err = encryption.Decrypt(entries[i].Data, l.keys); err != nil {
			return nil, err
		}
	}
	return lastCluster(nil, storage.WALData{Entries: entries, HardState: raftpb.HardState{Commit: l.last}})
}

func (l *storedLog) readChanges() error {
	for _, entry := range l.entries {
		if entry.Type != raftpb.EntryConfChange {
			continue
		}
		data, err := encryption.Decrypt(entry.Data, l.keys)
		if err != nil {
			return err
		}
		change := memberChange{index: entry.Index}
		if err := change.Unmarshal(data); err != nil {
			return err
		}
		l.changes = append(l.changes, change)
	}
	return nil
}

// voters returns each manager that the log names, and whether it votes at the log's end.
func (l *storedLog) voters() map[uint64]bool {
	votes := make(map[uint64]bool)
	if l.snapshot.ConfState != nil {
		for _, id := range l.snapshot.ConfState.Voters {
			votes[id] = true
		}
	}
	for _, change := range l.changes {
		if change.Type != raftpb.ConfChangeUpdateNode {
			votes[change.NodeID] = change.Type == raftpb.ConfChangeAddNode
		}
	}
	return votes
}

// namesSelf reports whether the log has reached this manager's join. Until then SwarmKit knows the other managers only
// from the leader's answer, which it does not store.
func (l *storedLog) namesSelf() bool {
	_, found := l.voters()[l.self]
	return found
}

// commitIndex returns the index up to which a start may take the log for committed.
func (l *storedLog) commitIndex(forceNewCluster bool) uint64 {
	commit, votes := max(l.state.Commit, l.snapshot.Index), l.voters()
	isAlone := votes[l.self]
	for id, isVoter := range votes {
		isAlone = isAlone && (id == l.self || !isVoter)
	}
	switch {
	case forceNewCluster && votes[l.self]:
		return l.last
	case isAlone && len(l.changes) > 0:
		return max(commit, l.changes[len(l.changes)-1].index)
	}
	return commit
}

// saveCommit appends a commit index to the log.
func (d *stateDir) saveCommit(ctx context.Context, l *storedLog, commit uint64) error {
	d.holdSegment()
	w, _, err := storage.ReadRepairWAL(ctx, d.file(walDir), l.snapshot, storage.OriginalWAL)
	if err != nil {
		return err
	}
	state := l.state
	if state.Commit = commit; state.Term < l.snapshot.Term {
		state.Term, state.Vote = l.snapshot.Term, 0
	}
	return errors.Join(w.Save(state, nil), w.Close()) // Close syncs
}
