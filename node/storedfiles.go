package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/moby/moby/api/types/container"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/api"
	"github.com/ovnd/ovnd/containerfs"
	"github.com/ovnd/ovnd/image"
	"github.com/ovnd/ovnd/node/images"
	"github.com/ovnd/ovnd/sandbox"
	rootfs "github.com/ovnd/ovnd/sandbox/container"
)

// ownFiles are those that every container gets, rather than writes.
var ownFiles = []string{
	"/.dockerenv", "/etc/hosts", "/etc/hostname", "/etc/resolv.conf", "/etc/apt/apt.conf.d/90one-user", "/dev", "/proc", "/sys",
}

// files opens the root folder of a container, whether it runs or not. While that is
// changing, or the init reconnects to a restarted node, files waits for a moment.
func (c *storedContainers) files(id string) (root *containerfs.Root, done func(), err error) {
	const interval = 10 * time.Millisecond
	for range apiReconnectTimeout / interval {
		if pid := c.sandboxes.initPID(id); pid != 0 {
			root, err := containerfs.Open(pid)
			if err != nil {
				return nil, nil, err
			}
			return root, func() { _ = root.Close() }, nil
		}
		s, err := c.find(id)
		if err != nil {
			return nil, nil, err
		}
		s.op.Lock() // prevents a start meanwhile
		c.mu.Lock()
		stopped := s.st == nil && c.byID[id] == s
		c.mu.Unlock()
		if !stopped {
			s.op.Unlock()
			time.Sleep(interval)
			continue
		}
		root, unmount, err := c.stoppedFiles(s)
		if err != nil {
			s.op.Unlock()
			return nil, nil, err
		}
		return root, func() { unmount(); s.op.Unlock() }, nil
	}
	return nil, nil, cerrdefs.ErrUnavailable.WithMessage(fmt.Sprintf("container %s is not connected to its node: try again", id))
}

// initPID returns the PID of a sandbox's init, or 0 if it is not connected.
func (s *sandboxes) initPID(id string) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	st := s.byID[id]
	if st == nil || st.ended() || st.session == nil {
		return 0
	}
	return st.Init.PID
}

// stoppedFiles mounts the files of a stopped container until unmount is called. The caller
// holds s.op meanwhile.
func (c *storedContainers) stoppedFiles(s *storedContainer) (root *containerfs.Root, unmount func(), err error) {
	img, err := c.images.ByManifest(s.Manifest)
	if err != nil {
		return nil, nil, err
	}
	layers, release, err := c.images.Unpack(context.Background(), img)
	if err != nil {
		return nil, nil, err
	}
	mounts := make([]rootfs.Mount, 0, len(s.Mounts))
	for _, m := range s.Mounts {
		if m.Source != "" && !images.IsDockerPath(m.Source) {
			mounts = append(mounts, rootfs.Mount{Source: m.Source, Subpath: m.Task.Subpath, Target: m.Destination, ReadOnly: !m.RW})
		}
	}
	of := sandbox.Container{Root: rootfs.Root{Layers: layers, Dir: c.images.FilesDir(s.ID), Mounts: mounts, WorkDir: s.Config.WorkingDir}}
	c.images.Adapt(&of)
	mounted, err := sandbox.OpenFiles(of.Root, of.IDs)
	if err != nil {
		release()
		return nil, nil, err
	}
	root, err = containerfs.Open(mounted.PID())
	unmount = func() {
		if root != nil {
			_ = root.Close() // a folder's descriptor
		}
		if err := mounted.Close(); err != nil {
			c.log.Warn("cannot unmount the files of a container", "container", s.Name, "error", err)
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
func (c *storedContainers) fileError(err error, id, path string) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, fs.ErrNotExist):
		if s := c.get(id); s != nil {
			id = s.Name
		}
		return cerrdefs.ErrNotFound.WithMessage("Could not find the file " + familiarPath(path) + " in container " + id)
	case errors.Is(err, unix.ENOTDIR), errors.Is(err, containerfs.ErrNotFolder):
		return cerrdefs.ErrInvalidArgument.WithMessage(containerfs.ErrNotFolder.Error())
	case errors.Is(err, unix.EROFS):
		return cerrdefs.ErrPermissionDenied.WithMessage("container rootfs is marked read-only")
	}
	return err
}

// StatFile implements api.StoredContainers.
func (c *storedContainers) StatFile(id, path string) (container.PathStat, error) {
	root, done, err := c.files(id)
	if err != nil {
		return container.PathStat{}, err
	}
	defer done()
	st, err := root.Stat(path)
	if errors.Is(err, fs.ErrPermission) {
		st, err = c.images.FileWorker().Stat(context.Background(), root, path)
	}
	return container.PathStat{Name: st.Name, Size: st.Size, Mode: st.Mode, Mtime: st.Modified, LinkTarget: st.Target}, c.fileError(err, id, path)
}

// ArchiveFiles implements api.StoredContainers.
func (c *storedContainers) ArchiveFiles(ctx context.Context, id, path string, w io.Writer) error {
	root, done, err := c.files(id)
	if err != nil {
		return err
	}
	defer done()
	return c.fileError(c.images.FileWorker().Archive(ctx, root, path, w), id, path)
}

// ExtractFiles implements api.StoredContainers.
func (c *storedContainers) ExtractFiles(ctx context.Context, id, path string, r io.Reader, keepKind bool) error {
	if s := c.get(id); s != nil && s.HostConfig.ReadonlyRootfs && !s.onMount(path) {
		return cerrdefs.ErrPermissionDenied.WithMessage("container rootfs is marked read-only")
	}
	root, done, err := c.files(id)
	if err != nil {
		return err
	}
	defer done()
	return c.fileError(c.images.FileWorker().Extract(ctx, root, path, r, keepKind), id, path)
}

// onMount reports whether a path is on a writable mount.
func (s *storedContainer) onMount(path string) bool {
	for _, m := range s.Mounts {
		if m.RW && strings.HasPrefix(familiarPath(path)+"/", m.Destination+"/") {
			return true
		}
	}
	return false
}

// ExportFiles implements api.StoredContainers.
func (c *storedContainers) ExportFiles(ctx context.Context, id string, w io.Writer) error {
	root, done, err := c.files(id)
	if err != nil {
		return err
	}
	defer done()
	return c.images.FileWorker().Export(ctx, root, w)
}

// overlay returns the overlay's folders for a container that runs from an image.
func (c *storedContainers) overlay(id string) (o *containerfs.Overlay, img *image.Image, release func(), err error) {
	if s := c.get(id); s != nil {
		img, err = c.images.ByManifest(s.Manifest)
	} else if img = c.images.Of(id); img == nil {
		err = cerrdefs.ErrNotImplemented.WithMessage("this container runs a program of the machine: it has no file system of its own")
	}
	if err != nil {
		return nil, nil, nil, err
	}
	if kind, _ := c.images.Kind(); kind == image.Copied {
		return nil, nil, nil, cerrdefs.ErrNotImplemented.WithMessage("this machine allows no overlay mounts, so ovnd cannot tell which files a container changed: see 'ovnd doctor'")
	}
	layers, release, err := c.images.Unpack(context.Background(), img)
	if err != nil {
		return nil, nil, nil, err
	}
	upper := filepath.Join(c.images.FilesDir(id), "upper")
	if err := os.MkdirAll(upper, 0o755); err != nil { // it has not run yet
		release()
		return nil, nil, nil, err
	}
	return &containerfs.Overlay{Upper: upper, Layers: layers, Own: ownFiles}, img, release, nil
}

// ChangedFiles implements api.StoredContainers.
func (c *storedContainers) ChangedFiles(id string) ([]container.FilesystemChange, error) {
	o, _, release, err := c.overlay(id)
	if err != nil {
		return nil, err
	}
	defer release()
	changes, err := c.images.FileWorker().Changes(context.Background(), o)
	list := make([]container.FilesystemChange, len(changes))
	for i, ch := range changes {
		list[i] = container.FilesystemChange{Path: ch.Path, Kind: container.ChangeType(ch.Kind)}
	}
	return list, err
}

// CommitContainer implements api.StoredContainers. The new image has the layers of the
// old one, and a layer with the container's changes.
func (c *storedContainers) CommitContainer(ctx context.Context, id string, req api.CommitContainer) (string, error) {
	o, img, release, err := c.overlay(id)
	if err != nil {
		return "", err
	}
	defer release()
	name := ""
	if req.Repository != "" {
		n, err := image.ParseName(strings.TrimSuffix(req.Repository+":"+req.Tag, ":"))
		if err != nil {
			return "", cerrdefs.ErrInvalidArgument.WithMessage(err.Error())
		}
		name = n.String()
	}
	if s := c.get(id); s != nil && req.Pause && c.isRunning(s) {
		if err := c.PauseContainer(id); err == nil {
			defer c.UnpauseContainer(id) //nolint:errcheck // it may have ended
		}
	}
	config, err := c.committedConfig(id, img, req)
	if err != nil {
		return "", err
	}
	layer, written := io.Pipe()
	defer layer.Close() //nolint:errcheck // never fails
	go func() { written.CloseWithError(c.images.FileWorker().WriteLayer(ctx, o, written)) }()
	made, err := c.images.AddLayer(ctx, img, config, layer, name)
	if err != nil {
		return "", fmt.Errorf("commit: %w", err)
	}
	return made.ID, nil
}

func (c *storedContainers) isRunning(s *storedContainer) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return s.st != nil && !s.paused
}

// committedConfig returns the configuration of an image that is created from a
// container.
func (c *storedContainers) committedConfig(id string, img *image.Image, req api.CommitContainer) (*v1.ConfigFile, error) {
	config := img.Config.DeepCopy()
	now := time.Now().UTC()
	config.Created, config.Author, config.Container = v1.Time{Time: now}, req.Author, id
	config.OS, config.Architecture = "linux", runtime.GOARCH
	if s := c.get(id); s != nil {
		own := *s.Config
		own.Hostname, own.Image = "", ""
		if err := convertJSON(&own, &config.Config); err != nil {
			return nil, err
		}
	}
	if req.Config != nil {
		given := v1.Config{}
		if err := convertJSON(req.Config, &given); err != nil {
			return nil, err
		}
		mergeCommit(&config.Config, &given)
	}
	if err := images.ApplyInstructions(&config.Config, req.Changes); err != nil {
		return nil, cerrdefs.ErrInvalidArgument.WithMessage(err.Error())
	}
	config.History = append(config.History, v1.History{Author: req.Author, Created: v1.Time{Time: now}, Comment: req.Comment, CreatedBy: strings.Join(config.Config.Cmd, " ")})
	return config, nil
}

// convertJSON copies a configuration between the types of Docker's API and of OCI
// images.
func convertJSON(from, to any) error {
	b, err := json.Marshal(from)
	if err != nil {
		return err
	}
	return json.Unmarshal(b, to)
}

// mergeCommit sets the options of a commit request in c.
func mergeCommit(c, given *v1.Config) {
	if len(given.Cmd) > 0 {
		c.Cmd = given.Cmd
	}
	if len(given.Entrypoint) > 0 {
		c.Entrypoint = given.Entrypoint
	}
	if given.User != "" {
		c.User = given.User
	}
	if given.WorkingDir != "" {
		c.WorkingDir = given.WorkingDir
	}
	for name, value := range given.Labels {
		if c.Labels == nil {
			c.Labels = map[string]string{}
		}
		c.Labels[name] = value
	}
	for _, kv := range given.Env {
		c.Env = images.SetVariable(c.Env, kv)
	}
}
