package images

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/events"
	"github.com/moby/moby/api/types/volume"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/apiserver"
	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/disk/jsonfile"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/image"
	"github.com/ovnd/ovnd/internal/model"
)

// A volumeBackend implements apiserver.VolumeBackend.
type volumeBackend struct {
	Volumes
	events *model.EventLog
	users  func() map[string][]string
	store  *image.Store
}

// VolumeBackend returns the volumes for Docker's API. users returns the IDs of the containers
// that use each volume.
func (im *Images) VolumeBackend(events *model.EventLog, users func() map[string][]string) apiserver.VolumeBackend {
	return volumeBackend{im.Volumes, events, users, im.Store}
}

// ListVolumes implements apiserver.VolumeBackend.
func (b volumeBackend) ListVolumes() ([]volume.Volume, error) { return b.list() }

// GetVolume implements apiserver.VolumeBackend.
func (b volumeBackend) GetVolume(name string) (*volume.Volume, error) { return b.Get(name) }

// CreateVolume implements apiserver.VolumeBackend.
func (b volumeBackend) CreateVolume(req volume.CreateRequest) (*volume.Volume, error) {
	if err := CheckVolumeDriver(req.Driver); err != nil {
		return nil, cerrdefs.ErrNotFound.WithMessage(err.Error())
	}
	if v, err := b.Get(req.Name); err == nil {
		if v.Status == nil {
			return v, CheckSameOptions(v, req.DriverOpts)
		}
		if err := b.repair(req.Name, req.Labels, req.DriverOpts); err != nil {
			return nil, err
		}
		return b.Get(req.Name)
	}
	name := cmp.Or(req.Name, model.NewID())
	labels := maps.Clone(req.Labels)
	if req.Name == "" {
		labels = AnonymousLabels(labels)
	}
	if err := b.create(name, labels, req.DriverOpts); err != nil {
		return nil, err
	}
	b.announce(name, events.ActionCreate)
	return b.Get(name)
}

func (b volumeBackend) announce(name string, action events.Action) {
	b.events.Publish(events.Message{
		Type: events.VolumeEventType, Action: action, Actor: events.Actor{ID: name, Attributes: map[string]string{"driver": "local"}},
	})
}

// AnonymousLabels adds Docker's label for volumes that nobody has given a name.
func AnonymousLabels(labels map[string]string) map[string]string {
	out := map[string]string{anonymousLabel: ""}
	maps.Copy(out, labels)
	return out
}

// RemoveVolume implements apiserver.VolumeBackend.
func (b volumeBackend) RemoveVolume(name string, despite ...string) error {
	if _, err := b.Get(name); err != nil {
		return err
	}
	if users := slices.DeleteFunc(b.VolumeUsers()[name], func(id string) bool { return slices.Contains(despite, id) }); len(users) > 0 {
		return cerrdefs.ErrConflict.WithMessage(fmt.Sprintf("remove %s: volume is in use - [%s]", name, strings.Join(users, ", ")))
	}
	if err := b.Remove(name); err != nil {
		return err
	}
	b.announce(name, events.ActionDestroy)
	return nil
}

// TreeSize implements apiserver.VolumeBackend.
func (b volumeBackend) TreeSize(ctx context.Context, dir string) int64 {
	return b.store.TreeSize(ctx, dir)
}

// VolumeUsers implements apiserver.VolumeBackend.
func (b volumeBackend) VolumeUsers() map[string][]string { return b.users() }

// Volumes are the node's named volumes: directories that outlive the containers which
// use them, and the node.
type Volumes struct {
	dir        string
	sharedDir  string                 // has the shared tmpfs volumes
	removeTree func(dir string) error // also files of other users of containers
	use        *useRecord
}

// Each volume is a directory with these entries.
const (
	volumeData    = statedir.VolumeData // its files, or a link to the directory that is mounted
	volumeLabels  = "labels.json"
	volumeOptions = "options.json"
)

// create makes a volume with labels and options of Docker's driver "local". An existing
// volume stays as it is.
func (v Volumes) create(name string, labels, options map[string]string) error {
	if !model.IsVolumeName(name) {
		return cerrdefs.ErrInvalidArgument.WithMessage(fmt.Sprintf("create %s: %q includes invalid characters for a local volume name, only \"[a-zA-Z0-9][a-zA-Z0-9_.-]\" are allowed. If you intended to pass a host directory, use absolute path", name, name))
	}
	content, err := spec.LocalVolume(options)
	if err != nil {
		return cerrdefs.ErrInvalidArgument.WithMessage(fmt.Sprintf("create %s: %v", name, err))
	}
	dir := filepath.Join(v.dir, name)
	if _, err := os.Lstat(dir); err == nil {
		if !v.Has(name) {
			return cerrdefs.ErrConflict.WithMessage(fmt.Sprintf("create %s: %s exists, and is not a volume: move it away, or choose another name", name, dir))
		}
		return nil
	}
	// The volume appears complete, because other containers may use it at once.
	draft := v.hiddenPath()
	defer os.RemoveAll(draft) //nolint:errcheck // it has been renamed
	if err := cmp.Or(atomicfile.MkdirWith(v.dir, inode.MkdirAll), inode.MkdirAll(draft)); err != nil {
		return fmt.Errorf("volume %s: %w", name, err)
	}
	if content.Type == model.MountBind {
		err = os.Symlink(content.Source, filepath.Join(draft, volumeData))
	} else {
		err = inode.MkdirAll(filepath.Join(draft, volumeData))
	}
	if err == nil && len(labels) > 0 {
		err = jsonfile.Save(filepath.Join(draft, volumeLabels), labels)
	}
	if err == nil && len(options) > 0 {
		err = jsonfile.Save(filepath.Join(draft, volumeOptions), options)
	}
	if err == nil {
		err = atomicfile.Commit(draft, dir)
	}
	if err != nil && !errors.Is(err, fs.ErrExist) { // another container created it meanwhile
		return fmt.Errorf("volume %s: %w", name, err)
	}
	return nil
}

// repair replaces those of a volume's labels and options that are damaged.
func (v Volumes) repair(name string, labels, options map[string]string) error {
	if _, err := spec.LocalVolume(options); err != nil {
		return cerrdefs.ErrInvalidArgument.WithMessage(fmt.Sprintf("create %s: %v", name, err))
	}
	for file, values := range map[string]map[string]string{volumeLabels: labels, volumeOptions: options} {
		path := filepath.Join(v.dir, name, file)
		if !errors.Is(jsonfile.Load(path, new(map[string]string)), jsonfile.ErrDamaged) {
			continue
		}
		if file == volumeOptions && len(values) == 0 { // a tmpfs would end up on the disk, or a read-only bind writable
			return cerrdefs.ErrConflict.WithMessage(fmt.Sprintf(`volume %s: %s is damaged: run "ovnd volume create %[1]s", with --opt for each option`, name, path))
		}
		if err := jsonfile.Save(path, values); err != nil {
			return err
		}
	}
	return nil
}

// Mount returns a mount that has the content of a volume: a bind of its directory, or a
// tmpfs. It creates the volume if there is none.
func (v Volumes) Mount(m model.TaskMount) (model.TaskMount, error) {
	if m.New == nil {
		m.New = &model.NewVolume{}
	}
	if err := v.create(m.Source, m.New.Labels, m.New.Options); err != nil {
		return m, err
	}
	vol, err := v.Get(m.Source)
	// Lost labels do not stop a mount, and stay lost unless it has some.
	if err == nil && (vol.Status[volumeOptions] != nil || vol.Status != nil && len(m.New.Labels) > 0) {
		if err = v.repair(m.Source, m.New.Labels, m.New.Options); err == nil {
			vol, err = v.Get(m.Source)
		}
	}
	if err != nil {
		return m, err
	}
	content, err := mountContent(m, vol.Mountpoint, vol.Options)
	if err != nil || !m.Shared || content.Type != model.MountTmpfs {
		return content, err
	}
	content.Type, content.Source = model.MountVolume, v.SharedDir(m.Source)
	if _, err := os.Stat(content.Source); err == nil {
		return content, nil
	}
	if content.Mode == 0 || content.Tmpfs != "" { // it cannot have the owner that the options name
		content.Mode = 0o1777
	}
	return content, cmp.Or(os.MkdirAll(content.Source, 0o700), unix.Chmod(content.Source, uint32(content.Mode)))
}

// SharedDir returns the directory that has the files of a tmpfs volume while containers share it.
func (v Volumes) SharedDir(name string) string { return filepath.Join(v.sharedDir, name) }

// mountContent returns a volume's mount as a bind or tmpfs. dir is the directory of a
// volume without options.
func mountContent(m model.TaskMount, dir string, options map[string]string) (model.TaskMount, error) {
	content, err := spec.LocalVolume(options)
	if err != nil {
		return m, fmt.Errorf("volume %s: %w", m.Source, err)
	}
	switch content.Type {
	case model.MountVolume:
		content.Source = dir
	case model.MountBind:
		if st, err := os.Stat(content.Source); err != nil || !st.IsDir() {
			return m, cerrdefs.ErrInvalidArgument.WithMessage(fmt.Sprintf("volume %s: this node has no directory %s, which the volume's option device names: create it, or choose another", m.Source, content.Source))
		}
	case model.MountTmpfs:
		if m.Subpath != "" {
			return m, cerrdefs.ErrInvalidArgument.WithMessage(fmt.Sprintf("volume %s is a tmpfs, which is empty at first: leave subpath %s out", m.Source, m.Subpath))
		}
	}
	content.Target, content.NoCopy, content.Subpath = m.Target, m.NoCopy, m.Subpath
	content.ReadOnly = content.ReadOnly || m.ReadOnly
	return content, nil
}

// CheckSameOptions returns an error if a client wants an existing volume with other
// options.
func CheckSameOptions(v *volume.Volume, options map[string]string) error {
	if len(options) == 0 || maps.Equal(options, v.Options) || v.Status[volumeOptions] != nil {
		return nil
	}
	return cerrdefs.ErrConflict.WithMessage(fmt.Sprintf("volume %s exists with other options: remove it with 'docker volume rm %s', which deletes its files, or choose another name", v.Name, v.Name))
}

// hiddenVolumePrefix begins the names of volumes that are being created or removed.
const hiddenVolumePrefix = "."

func (v Volumes) hiddenPath() string { return filepath.Join(v.dir, hiddenVolumePrefix+model.NewID()) }

// Remove deletes a volume with its files.
func (v Volumes) Remove(name string) error {
	defer v.use.forget(name)
	return atomicfile.RemoveDir(filepath.Join(v.dir, name), v.hiddenPath(), v.removeTree)
}

// Get describes a volume. Its Status is nil, unless it names the damaged ones of the files with labels and options.
func (v Volumes) Get(name string) (*volume.Volume, error) {
	dir := filepath.Join(v.dir, name)
	st, err := os.Stat(dir) // new files in the volume do not change its time
	if !v.Has(name) || err != nil {
		return nil, cerrdefs.ErrNotFound.WithMessage(fmt.Sprintf("get %s: no such volume", name))
	}
	vol := &volume.Volume{
		Name: name, Driver: "local", Mountpoint: filepath.Join(dir, volumeData), Scope: "local", CreatedAt: st.ModTime().Format(time.RFC3339),
		Labels: map[string]string{}, Options: map[string]string{},
	}
	damaged := make(map[string]any)
	for file, values := range map[string]map[string]string{volumeLabels: vol.Labels, volumeOptions: vol.Options} {
		if err := jsonfile.Load(filepath.Join(dir, file), &values); errors.Is(err, jsonfile.ErrDamaged) {
			damaged[file], vol.Status = "damaged", damaged
		} else if err != nil {
			return nil, fmt.Errorf("volume %s: %w", name, err)
		}
	}
	return vol, nil
}

func (v Volumes) list() ([]volume.Volume, error) {
	entries, err := os.ReadDir(v.dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	list := []volume.Volume{}
	for _, e := range entries {
		if vol, err := v.Get(e.Name()); err == nil {
			list = append(list, *vol)
		}
	}
	slices.SortFunc(list, func(a, b volume.Volume) int { return strings.Compare(a.Name, b.Name) })
	return list, nil
}

// CheckVolumeDriver refuses other drivers than Docker's "local". The error is not of class
// not found: the docker CLI would pull the image.
func CheckVolumeDriver(name string) error {
	if name == "" || name == "local" {
		return nil
	}
	return cerrdefs.ErrInvalidArgument.WithMessage(fmt.Sprintf("error looking up volume plugin %s: plugin %q not found: ovnd supports only the driver local", name, name))
}
