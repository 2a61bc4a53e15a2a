package node

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"sync"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api"
	"github.com/ovnd/ovnd/containerfs"
	"github.com/ovnd/ovnd/internal/control/backup"
)

// ServiceVolumes implements api.VolumeSource.
func (n *Node) ServiceVolumes(expected []string) (api.VolumeList, error) {
	names, err := n.images.Volumes.OfServices()
	hasFiles := func(name string) bool { return n.images.Volumes.Has(name) && !n.images.Volumes.HasOptions(name) }
	return api.VolumeList{Volumes: names, Absent: slices.DeleteFunc(validVolumes(expected), hasFiles), Exact: true}, err
}

// SendVolumes implements api.VolumeSource.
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
	root, err := containerfs.OpenFolder(n.images.Volumes.Dir())
	if err != nil {
		return err
	}
	defer root.Close() //nolint:errcheck // only read
	resume := func() error { return nil }
	if pause {
		if resume, err = n.tasks.PauseWriters(names); err != nil {
			return err
		}
	}
	resumeOnce := sync.OnceValue(resume)
	defer resumeOnce()                                          //nolint:errcheck // the copy has failed, or the result is returned below
	defer context.AfterFunc(ctx, func() { _ = resumeOnce() })() // a write may block for longer
	for _, name := range names {
		err := w.AddVolume(func(to io.Writer) error { return n.images.FileWorker().BackUp(ctx, root, name, name, to) })
		if err != nil {
			return fmt.Errorf("volume %s: %w", name, err)
		}
	}
	return cmp.Or(resumeOnce(), context.Cause(ctx)) // the tasks may have continued early
}
