package node

import (
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/containerfs"
	"github.com/ovnd/ovnd/node/internal/backup"
)

// Backup implements api.BackupBackend.
func (n *Node) Backup(req types.BackupRequest) (types.BackupResult, func(context.Context, io.Writer) error, error) {
	swarm, err := n.cluster.Backup()
	if err != nil {
		return types.BackupResult{}, nil, err
	}
	volumes, omitted, err := n.selectVolumes(req)
	if err != nil {
		return types.BackupResult{}, nil, err
	}
	version, _, _ := Build()
	m := backup.Manifest{
		Version: version, Created: time.Now().UTC().Truncate(time.Second), NodeID: swarm.NodeID, Hostname: n.cfg.Hostname,
		Labels: n.cfg.Labels, Locked: swarm.Locked, Volumes: volumes, Omitted: omitted,
	}
	result := types.BackupResult{Locked: swarm.Locked, Volumes: len(volumes), Omitted: len(omitted)}
	result.Elsewhere, result.ElsewhereNames = len(swarm.Elsewhere), joinFirst(swarm.Elsewhere)
	return result, func(ctx context.Context, to io.Writer) error {
		w, err := backup.NewWriter(to, m, swarm.Store)
		if err != nil {
			return err
		}
		if err := n.backUpVolumes(ctx, w, m.Volumes, !req.NoPause); err != nil {
			return err
		}
		return w.Close()
	}, nil
}

// joinFirst joins as many names as fit into the trailer of an answer.
func joinFirst(names []string) (text string) {
	const limit = 1500
	for i, name := range names {
		if len(text)+len(name) > limit {
			return fmt.Sprintf("%s and %d more", text, len(names)-i)
		}
		if i > 0 {
			text += ", "
		}
		text += name
	}
	return text
}

// selectVolumes returns the volumes of a backup, and the named ones that it omits.
func (n *Node) selectVolumes(req types.BackupRequest) (volumes, omitted []string, err error) {
	for _, name := range req.Volumes {
		if _, err := n.images.Volumes.Get(name); err != nil {
			return nil, nil, cerrdefs.ErrInvalidArgument.WithMessage(fmt.Sprintf(`--volume %s: this node has no such volume: "ovnd volume ls" lists them`, name))
		}
	}
	named, err := n.images.Volumes.Named()
	volumes = slices.Clone(req.Volumes)
	for _, name := range named {
		switch {
		case req.AllVolumes:
			volumes = append(volumes, name)
		case !slices.Contains(req.Volumes, name):
			omitted = append(omitted, name)
		}
	}
	slices.Sort(volumes)
	return slices.Compact(volumes), omitted, err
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
	if pause {
		resume, err := n.tasks.PauseUsers(names)
		if err != nil {
			return err
		}
		defer resume()
	}
	for _, name := range names {
		err := w.AddVolume(func(to io.Writer) error { return n.images.FileWorker().Archive(ctx, root, name, to) })
		if err != nil {
			return fmt.Errorf("volume %s: %w", name, err)
		}
	}
	return nil
}
