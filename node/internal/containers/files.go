package containers

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"slices"
	"strings"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/container"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/image/containerfs"
	"github.com/ovnd/ovnd/internal/sandbox"
	rootfs "github.com/ovnd/ovnd/internal/sandbox/container"
	"github.com/ovnd/ovnd/internal/wakeup"
	"github.com/ovnd/ovnd/node/internal/images"
	"github.com/ovnd/ovnd/node/internal/workload"
)

// files opens the root directory of a container or task, whether it runs or not. While that is
// changing, or the init reconnects to a restarted node, files waits for a moment.
func (s *Store) files(id string) (root *containerfs.Root, done func(), err error) {
	const interval = 10 * time.Millisecond
	for range workload.ReconnectWait / interval {
		if t := s.cfg.Runner.Task(id); t != nil {
			if pid := t.InitPID(); pid != 0 {
				root, err := containerfs.Open(pid)
				return root, func() { _ = root.Close() }, err
			}
		}
		c, err := s.find(id)
		if err != nil {
			return nil, nil, err
		}
		c.op.Lock() // prevents a start meanwhile
		rec, t := c.snapshot()
		if t != nil || wakeup.Closed(c.removed) {
			c.op.Unlock()
			time.Sleep(interval)
			continue
		}
		root, unmount, err := s.stoppedFiles(rec)
		if err != nil {
			c.op.Unlock()
			return nil, nil, err
		}
		return root, func() { unmount(); c.op.Unlock() }, nil
	}
	return nil, nil, workload.NotConnected(id)
}

// stoppedFiles mounts the files of a stopped container until unmount is called. The caller
// holds Container.op meanwhile.
func (s *Store) stoppedFiles(rec *record) (root *containerfs.Root, unmount func(), err error) {
	img, err := s.cfg.Images.ByManifest(rec.Manifest)
	if err != nil {
		return nil, nil, err
	}
	layers, release, err := s.cfg.Images.Unpack(context.Background(), img)
	if err != nil {
		return nil, nil, err
	}
	mounts := make([]rootfs.Mount, 0, len(rec.Mounts))
	for _, m := range rec.Mounts {
		if m.Source != "" && !images.IsDockerPath(m.Source) {
			mounts = append(mounts, rootfs.Mount{Source: m.Source, Subpath: m.Task.Subpath, Target: m.Destination, ReadOnly: !m.RW})
		}
	}
	of := sandbox.Container{Root: rootfs.Root{Layers: layers, Dir: s.cfg.Images.FilesDir(rec.ID), Mounts: mounts, WorkDir: rec.Config.WorkingDir}}
	s.cfg.Images.Adapt(&of)
	mounted, err := sandbox.OpenFiles(of.Root, of.IDs)
	if err != nil {
		release()
		return nil, nil, err
	}
	root, err = containerfs.Open(mounted.PID())
	unmount = func() {
		if root != nil {
			_ = root.Close() // a directory's descriptor
		}
		if err := mounted.Close(); err != nil {
			s.log.Warn("cannot unmount the files of a container", "container", rec.Name, "error", err)
		}
		release()
	}
	if err != nil {
		unmount()
		return nil, nil, err
	}
	return root, unmount, nil
}

// fileError converts an error about a path to Docker's error class and text.
func (s *Store) fileError(err error, id, path string) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, fs.ErrNotExist):
		if c := s.get(id); c != nil {
			id = c.record().Name
		}
		return cerrdefs.ErrNotFound.WithMessage("Could not find the file " + familiarPath(path) + " in container " + id)
	case errors.Is(err, unix.ENOTDIR), errors.Is(err, containerfs.ErrNotFolder):
		return cerrdefs.ErrInvalidArgument.WithMessage(containerfs.ErrNotFolder.Error())
	case errors.Is(err, unix.EROFS):
		return cerrdefs.ErrPermissionDenied.WithMessage("container rootfs is marked read-only")
	}
	return err
}

// StatFile implements apiserver.StoredContainers.
func (s *Store) StatFile(id, path string) (container.PathStat, error) {
	root, done, err := s.files(id)
	if err != nil {
		return container.PathStat{}, err
	}
	defer done()
	st, err := root.Stat(path)
	if errors.Is(err, fs.ErrPermission) {
		st, err = s.cfg.Images.FileWorker().Stat(context.Background(), root, path)
	}
	return container.PathStat{Name: st.Name, Size: st.Size, Mode: st.Mode, Mtime: st.Modified, LinkTarget: st.Target}, s.fileError(err, id, path)
}

// ArchiveFiles implements apiserver.StoredContainers.
func (s *Store) ArchiveFiles(ctx context.Context, id, path string, w io.Writer) error {
	root, done, err := s.files(id)
	if err != nil {
		return err
	}
	defer done()
	return s.fileError(s.cfg.Images.FileWorker().Archive(ctx, root, path, w), id, path)
}

// ExtractFiles implements apiserver.StoredContainers.
func (s *Store) ExtractFiles(ctx context.Context, id, path string, r io.Reader, keepKind bool) error {
	if c := s.get(id); c != nil && c.record().readOnly(path) {
		return cerrdefs.ErrPermissionDenied.WithMessage("container rootfs is marked read-only")
	}
	root, done, err := s.files(id)
	if err != nil {
		return err
	}
	defer done()
	if err := s.cfg.Images.FileWorker().Extract(ctx, root, path, r, keepKind); err != nil {
		return s.fileError(err, id, path)
	}
	for _, dir := range []string{s.cfg.Images.FilesDir(id), s.cfg.Images.Volumes.Dir()} {
		if err := atomicfile.SyncFileSystem(dir); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

// readOnly reports whether a path is in a read-only root, and on no writable mount.
func (rec *record) readOnly(path string) bool {
	return rec.HostConfig.ReadonlyRootfs && !slices.ContainsFunc(rec.Mounts, func(m mountRecord) bool {
		return m.RW && strings.HasPrefix(familiarPath(path)+"/", m.Destination+"/")
	})
}

// familiarPath returns a path in the form that Docker uses in messages.
func familiarPath(path string) string { return "/" + strings.TrimPrefix(path, "/") }

// ExportFiles implements apiserver.StoredContainers.
func (s *Store) ExportFiles(ctx context.Context, id string, w io.Writer) error {
	root, done, err := s.files(id)
	if err != nil {
		return err
	}
	defer done()
	var layers []string
	if o, _, release, err := s.overlay(id); err == nil { // else it has no layers
		defer release()
		layers = o.Layers
	}
	return s.cfg.Images.FileWorker().Export(ctx, root, layers, w)
}
