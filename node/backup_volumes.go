package node

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/internal/apiserver"
	"github.com/ovnd/ovnd/internal/cluster/backup"
	"github.com/ovnd/ovnd/internal/cluster/volumecopy"
	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/image/containerfs"
)

// ServiceVolumes implements apiserver.VolumeSource.
func (n *Node) ServiceVolumes(expected []string) (apiserver.VolumeList, error) {
	names, err := n.images.Volumes.OfServices()
	hasFiles := func(name string) bool { return n.images.Volumes.Has(name) && !n.images.Volumes.HasOptions(name) }
	return apiserver.VolumeList{Volumes: names, Absent: slices.DeleteFunc(validVolumes(expected), hasFiles), Exact: true}, err
}

// SendVolumes implements apiserver.VolumeSource.
func (n *Node) SendVolumes(ctx context.Context, names []string, pause bool, to io.Writer) error {
	offered, err := n.images.Volumes.OfServices()
	if err != nil {
		return err
	}
	for _, name := range names {
		if !slices.Contains(offered, name) {
			return cerrdefs.ErrNotFound.WithMessage(fmt.Sprintf("no service has used a volume %.255q on this node", name))
		}
	}
	w, err := backup.NewVolumeWriter(to)
	if err != nil {
		return err
	}
	if err := n.backUpVolumes(ctx, w, names, pause); err != nil {
		return err
	}
	return w.Close()
}

// backUpVolumes adds volumes to an archive. With pause they are all of one instant.
func (n *Node) backUpVolumes(ctx context.Context, w *backup.Writer, names []string, pause bool) error {
	if len(names) == 0 {
		return nil
	}
	written := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !pause || !n.tasks.HasWriters(name) })
	b := volumeBackup{node: n, archive: w, snapshot: n.volumeAgent.NewSnapshot(written, w.KeepAlive)}
	defer b.snapshot.Close()
	if !pause {
		return b.addAll(ctx, names, func(string) {})
	}
	copies := int64(2) // the archive may go to the same disk
	if w.IsForManager() {
		copies = 1
	}
	if len(written) > 0 {
		b.checkSnapshot(ctx, b.snapshot.Prepare(ctx, copies))
	}
	return b.addPaused(ctx, names)
}

// A volumeBackup writes the volumes of this node. Those that containers write to come from a snapshot, if there is room.
type volumeBackup struct {
	node     *Node
	archive  *backup.Writer
	snapshot *volumecopy.Snapshot
}

// checkSnapshot gives the snapshot up after an error. The containers then stay paused until their volumes are written.
func (b volumeBackup) checkSnapshot(ctx context.Context, err error) {
	if err == nil || ctx.Err() != nil {
		return
	}
	b.snapshot.Close()
	reason := fmt.Sprintf("could not make a snapshot: %v", err)
	if atomicfile.IsDiskFull(err) {
		reason = "has no room for a snapshot: free some disk space for a shorter pause"
	}
	b.node.log.Warn("a backup pauses containers until their volumes are written, because it cannot make a snapshot", "error", err)
	b.archive.Warn(b.node.cfg.Hostname, "containers were paused until their volumes were written, because the node "+reason)
}

func (b volumeBackup) addPaused(ctx context.Context, names []string) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	pause, err := b.node.tasks.PauseWriters(names)
	if err != nil {
		return err
	}
	defer pause.End()                                          //nolint:errcheck // the copy has failed, or the result is returned below
	defer context.AfterFunc(ctx, func() { _ = pause.End() })() // a write may block for longer
	b.checkSnapshot(ctx, b.snapshot.Finish(ctx))
	pause.Release(b.snapshot.Has)
	err = b.addAll(ctx, names, func(written string) { pause.Release(func(name string) bool { return name == written }) })
	return cmp.Or(err, pause.End(), context.Cause(ctx)) // the tasks may have continued early
}

func (b volumeBackup) addAll(ctx context.Context, names []string, added func(name string)) error {
	root, err := containerfs.OpenFolder(b.node.images.Volumes.Dir())
	if err != nil {
		return err
	}
	defer root.Close() //nolint:errcheck // only read
	for _, name := range names {
		err := b.archive.AddVolume(func(to io.Writer) error {
			if b.snapshot.Has(name) {
				return b.snapshot.WriteTar(ctx, name, to)
			}
			return b.node.images.FileWorker().BackUp(ctx, root, name, name, to)
		})
		if err != nil {
			return fmt.Errorf("volume %s: %w", name, err)
		}
		added(name)
	}
	return nil
}
