package cluster

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"runtime/debug"

	"github.com/moby/swarmkit/v2/manager/state/raft/storage"
	bolt "go.etcd.io/bbolt"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.uber.org/zap"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/statedir"
)

/* Damaged files of a member

damaged                              what a start does
the CA's key of a first start        removes it; it starts anew if the raft log has no swarm yet
the list of managers                 removes it: raft or the node's entry leads to them
the agent's database                 removes it: the managers send the tasks again
a manager's certificates             issues them by the CA in its raft log, in prepareCertificate
all else                             fails with the file's name and a remedy, and changes nothing */

// walDir has the segments of the raft log.
const walDir = "raft/wal-v3-encrypted"

// CheckState returns the error with which a node would refuse a damaged state directory. It changes nothing.
func CheckState(dir string) error {
	d := &stateDir{path: dir}
	if !statedir.HasSwarmState(dir) || d.isFounding() {
		return nil
	}
	sc, startErr := d.load()
	if err := d.checkCredentials(); err != nil && !d.canReissue() {
		return err
	}
	return errors.Join(startErr, d.checkRaftLog(sc))
}

// repair makes the damaged files of a member again, or returns why it cannot.
func (d *stateDir) repair(log *slog.Logger) error {
	if err := d.finishKeyDrafts(); err != nil {
		return err
	}
	if err := d.finishFounding(); err != nil || !statedir.HasSwarmState(d.path) {
		return err
	}
	if err := CheckState(d.path); err != nil {
		return err
	}
	_, peersErr := d.peers()
	for name, err := range map[string]error{peersFile: peersErr, statedir.TasksFile: checkTasks(d.file(statedir.TasksFile))} {
		if err == nil || errors.As(err, new(*fs.PathError)) { // missing, or SwarmKit reports it
			continue
		}
		log.Warn("replacing a damaged file: the managers send its content again", "file", d.file(name), "error", err)
		if err := atomicfile.Remove(d.file(name)); err != nil {
			return err
		}
	}
	return nil
}

// isFounding reports whether the first start of a swarm was interrupted: see createCA.
func (d *stateDir) isFounding() bool {
	_, err := os.Stat(d.certPaths().RootCA.Key)
	return err == nil
}

// finishFounding completes or undoes such a start. No command has succeeded before the raft log has the swarm.
func (d *stateDir) finishFounding() error {
	if !statedir.HasSwarmState(d.path) || !d.isFounding() {
		return nil
	}
	_, _, err := d.readRaftLog(context.Background(), d.nodeKeys())
	if errors.Is(err, errNoCluster) || errors.Is(err, storage.ErrNoWAL) {
		return statedir.ClearSwarm(d.path)
	}
	return atomicfile.Remove(d.certPaths().RootCA.Key)
}

// checkCredentials returns an error if the files of a member's credentials are damaged.
func (d *stateDir) checkCredentials() error {
	_, err := d.credentials()
	switch {
	case err == nil || errors.Is(err, errKeyLocked):
		return nil
	case errors.Is(err, fs.ErrPermission):
		return fmt.Errorf("%w: make this user the owner of %s", err, d.path)
	}
	return damaged(err)
}

// canReissue reports whether this is a manager with its key, whose file also has the key of the raft log.
func (d *stateDir) canReissue() bool {
	return readPEM(d.file(statedir.NodeKey)) != nil && d.holdsCA()
}

// needsReissue reports whether a manager's certificates are damaged. With autolock, checkCredentials does not get that
// far before the unlock, and SwarmKit would replace a missing certificate by that of a new swarm.
func (d *stateDir) needsReissue() bool {
	return d.canReissue() && (d.checkCredentials() != nil || !d.has(nodeCert) || !d.has(statedir.RootCert))
}

// checkRaftLog returns an error if a manager's log is lost or has a wrong checksum. A node that is just
// becoming a manager has no log yet, but it knows another manager.
func (d *stateDir) checkRaftLog(sc startConfig) error {
	mayJoin := !d.hasLogDir() && (sc.JoinedBy != "" || sc.Joining != "" || d.otherPeer(sc.AdvertiseAddr) != "")
	if d.isWorker() || mayJoin {
		return nil
	}
	const firstSegment = walDir + "/0000000000000000-0000000000000000.wal" // it begins with an empty snapshot
	snapshots, err := wal.ValidSnapshotEntries(zap.NewNop(), d.file(walDir))
	if err == nil && len(snapshots) == 0 && d.has(firstSegment) {
		err = errors.New("it is empty")
	}
	if err != nil {
		return damaged(fmt.Errorf("the raft log %s: %w", d.file(walDir), err))
	}
	return nil
}

// checkTasks reads all of the agent's database. bbolt maps the file, and would end the process at a damaged page.
func checkTasks(path string) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("%v", r)
		}
	}()
	db, err := bolt.Open(path, 0, &bolt.Options{ReadOnly: true, PreLoadFreelist: true})
	if err != nil {
		return err
	}
	defer db.Close() //nolint:errcheck // it was only read
	return db.View(func(tx *bolt.Tx) error {
		if info, err := os.Stat(path); err == nil && info.Size() < tx.Size() {
			return errors.New("its end is missing")
		}
		// Stats is called only because it visits each page of a bucket.
		return tx.ForEach(func(_ []byte, b *bolt.Bucket) error { b.Stats(); return nil })
	})
}
