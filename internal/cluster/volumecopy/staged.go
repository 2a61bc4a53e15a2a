package volumecopy

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/internal/cluster/backup"
	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/disk/jsonfile"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/image/containerfs"
	"github.com/ovnd/ovnd/internal/image/containerfs/mirror"
	"github.com/ovnd/ovnd/internal/model"
)

var errSuperseded = cerrdefs.ErrConflict.WithMessage("another command copies a volume of this name to the node: wait for its end")

// A record is the state of a staged copy. It stays after the commit, so that a commit can be repeated.
type record struct {
	Volume string
	CopyID string `json:",omitempty"` // set while the copy is complete
}

// A staged is the directory of a staged copy.
type staged string

func (a *Agent) stagedOf(volume string) staged {
	return staged(filepath.Join(a.Volumes.Dir(), fmt.Sprintf(".%x", sha256.Sum256([]byte("staged "+volume)))))
}

func (s staged) recordFile() string { return filepath.Join(string(s), statedir.StagedRecord) }
func (s staged) treeDir() string    { return filepath.Join(string(s), mirror.TreeDir) }
func (s staged) copyDir() string    { return filepath.Join(s.treeDir(), mirror.Top) }

// load returns the zero value for a record that is missing or damaged.
func (s staged) load() (r record, err error) {
	if err = jsonfile.Load(s.recordFile(), &r); errors.Is(err, fs.ErrNotExist) || errors.Is(err, jsonfile.ErrDamaged) {
		return record{}, nil
	}
	return r, err
}

// A claim is a step's exclusive use of a staged copy.
type claim struct {
	cancel   context.CancelCauseFunc
	released chan struct{}
}

// tryClaim returns a function that releases a staged copy, or else the claim that holds it.
func (a *Agent) tryClaim(s staged, cancel context.CancelCauseFunc) (release func(), holder *claim) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if holder := a.claims[string(s)]; holder != nil {
		return nil, holder
	}
	if a.claims == nil {
		a.claims = make(map[string]*claim)
	}
	c := &claim{cancel, make(chan struct{})}
	a.claims[string(s)] = c
	return func() {
		a.mu.Lock()
		defer a.mu.Unlock()
		delete(a.claims, string(s))
		close(c.released)
	}, nil
}

// withStaged gives use the staged copy of the job's volume. It ends an earlier step, whose manager may be gone.
func (j *job) withStaged(ctx context.Context, use func(context.Context, staged) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	for s := j.stagedOf(j.Volume); ; {
		release, holder := j.tryClaim(s, cancel)
		if holder == nil {
			defer release()
			return use(ctx, s)
		}
		holder.cancel(errSuperseded)
		select {
		case <-holder.released:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

func (j *job) receive(ctx context.Context, s staged) error {
	return j.stage(ctx, s, func(dir *containerfs.Root, peer *os.File) error {
		return j.Node.FileWorker().Receive(ctx, dir, peer, true, j.setProgress)
	})
}

func (j *job) restore(ctx context.Context, s staged) error {
	if err := j.discard(s); err != nil {
		return err
	}
	err := j.stage(ctx, s, func(_ *containerfs.Root, peer *os.File) error { return j.unpack(ctx, s, peer) })
	if err != nil {
		return errors.Join(err, j.discard(s)) // it is of no use for another attempt
	}
	return nil
}

func (j *job) unpack(ctx context.Context, s staged, archive *os.File) error {
	if err := os.Mkdir(s.treeDir(), 0o700); err != nil {
		return err
	}
	err := withRoot(s.treeDir(), func(tree *containerfs.Root) (err error) {
		j.result.Losses, err = j.Node.FileWorker().Stage(ctx, tree, archive, j.setProgress)
		return err
	})
	if err == nil && !inode.Exists(filepath.Join(s.treeDir(), backup.EndMark)) {
		err = fmt.Errorf("the backup has not arrived completely: %w", mirror.ErrCut)
	}
	if err != nil {
		return err
	}
	return atomicfile.SyncFileSystem(string(s))
}

// stage lets write change a staged copy, which is incomplete meanwhile. write has to sync its changes.
func (j *job) stage(ctx context.Context, s staged, write func(dir *containerfs.Root, peer *os.File) error) error {
	err := j.writeStaged(ctx, s, write)
	switch {
	case atomicfile.IsDiskFull(err):
		text := fmt.Sprintf("its disk has no room for volume %s (%v): free some space there, or choose another node", j.Volume, err)
		return errors.Join(cerrdefs.ErrResourceExhausted.WithMessage(text), j.discard(s))
	case err != nil:
		return fmt.Errorf("write volume %s: %w", j.Volume, err)
	}
	if err := checkForm(s.copyDir(), j.Volume); err != nil {
		return errors.Join(err, j.discard(s))
	}
	if j.CopyID == "" {
		return nil
	}
	return jsonfile.Save(s.recordFile(), record{j.Volume, j.CopyID})
}

func (j *job) writeStaged(ctx context.Context, s staged, write func(*containerfs.Root, *os.File) error) error {
	if err := cmp.Or(atomicfile.MkdirWith(j.Volumes.Dir(), inode.MkdirAll), atomicfile.MkdirAll(string(s), 0o700)); err != nil {
		return err
	}
	inode.StopInheritance(string(s))
	if err := jsonfile.Save(s.recordFile(), record{Volume: j.Volume}); err != nil {
		return err
	}
	conn, err := j.dialPeer(ctx)
	if err != nil {
		return err
	}
	return withSocket(ctx, conn, string(s), write)
}

// discard deletes a staged copy. Its record goes first, so the node's next start removes what a crash leaves.
func (a *Agent) discard(s staged) error {
	if !inode.Exists(string(s)) {
		return nil
	}
	if err := atomicfile.Remove(s.recordFile()); err != nil {
		return err
	}
	return a.Node.RemoveTree(string(s))
}

// checkForm returns an error unless a directory has only the entries of a volume without options. Options or a link
// could lead containers to any directory of this machine.
func checkForm(dir, volume string) error {
	top, err := os.Lstat(dir)
	if err != nil || !top.IsDir() || !statedir.IsVolume(dir) || int(top.Sys().(*syscall.Stat_t).Uid) != os.Geteuid() {
		return fmt.Errorf("the copy of volume %s is not a volume's directory", volume)
	}
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer f.Close()
	entries, err := f.Readdir(10) // more than a volume has
	for _, e := range entries {
		switch {
		case e.Name() == statedir.VolumeData && e.IsDir():
		case backup.IsMetadata(e.Name(), e.Size()) && e.Mode().IsRegular() && e.Sys().(*syscall.Stat_t).Nlink == 1:
		case e.Name() == statedir.VolumeData, e.Name() == "options.json":
			return errHasOptions(volume)
		default:
			return fmt.Errorf("the directory of volume %s has an entry %q that is not ovnd's: move it away", volume, e.Name())
		}
	}
	return err
}

func (j *job) commit(_ context.Context, s staged) error {
	r, err := s.load()
	isStaged := inode.Exists(s.copyDir())
	switch {
	case err != nil:
		return err
	case r.CopyID == "" || r.CopyID != j.CopyID || !isStaged && !j.Volumes.Has(j.Volume):
		return fmt.Errorf("volume %s: %w", j.Volume, model.ErrNotStaged)
	case isStaged:
		if err := j.install(s); err != nil {
			return err
		}
	}
	if err := atomicfile.Sync(j.Volumes.Dir()); err != nil { // the node may have been killed after the rename
		return err
	}
	if !j.Node.IsManager() { // or managers could not reach the volume that they have put here
		if err := j.Volumes.MarkService(j.Volume); err != nil {
			return err
		}
	}
	j.keepOnlyRecord(s)
	return nil
}

// install renames a complete copy.
func (j *job) install(s staged) error {
	dir := filepath.Join(j.Volumes.Dir(), j.Volume)
	if j.Volumes.Has(j.Volume) {
		if !j.Replace {
			return cerrdefs.ErrConflict.WithMessage(fmt.Sprintf(`it has a volume %s already: remove that with "ovnd volume rm", or choose another name`, j.Volume))
		}
		if err := cmp.Or(j.checkAccess(), j.checkUnused(true)); err != nil {
			return err
		}
		if err := atomicfile.Rename(dir, filepath.Join(string(s), model.NewID())); err != nil { // deleting it takes longer
			return err
		}
	}
	if err := atomicfile.Rename(s.copyDir(), dir); errors.Is(err, fs.ErrExist) {
		return cerrdefs.ErrConflict.WithMessage(fmt.Sprintf("%s is in the way of volume %s: move it away", dir, j.Volume))
	} else if err != nil {
		return err
	}
	j.Node.VolumeChanged(j.Volume, true)
	return nil
}

// keepOnlyRecord frees the space of a committed copy's index, and of the volume that it has replaced.
func (a *Agent) keepOnlyRecord(s staged) {
	entries, err := os.ReadDir(string(s))
	for _, e := range entries {
		if e.Name() != statedir.StagedRecord {
			err = cmp.Or(err, a.Node.RemoveTree(filepath.Join(string(s), e.Name())))
		}
	}
	if err != nil {
		a.Log.Warn("cannot remove the leftovers of a copied volume: they only take disk space", "error", err)
	}
}
