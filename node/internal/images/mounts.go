package images

import (
	"cmp"
	"fmt"
	"maps"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/mount"

	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/image"
	"github.com/ovnd/ovnd/internal/model"
	rootfs "github.com/ovnd/ovnd/internal/sandbox/container"
)

// MountPoint describes a mount of a task.
func (im *Images) MountPoint(m model.TaskMount) container.MountPoint {
	out := container.MountPoint{Type: mount.TypeBind, Source: m.Source, Destination: m.Target, RW: !m.ReadOnly}
	switch m.Type {
	case model.MountVolume:
		out.Type, out.Name, out.Driver, out.Mode = mount.TypeVolume, m.Source, "local", "z"
		if v, err := im.Volumes.Get(m.Source); err == nil {
			out.Source = v.Mountpoint
		}
	case model.MountTmpfs:
		out.Type, out.Source = mount.TypeTmpfs, ""
	default:
		out.Propagation = mount.PropagationRPrivate
	}
	return out
}

// withImageVolumes returns a task's mounts, plus an anonymous volume for each VOLUME of
// its image that the task does not mount.
func withImageVolumes(task *model.Task, img *image.Image) ([]model.TaskMount, error) {
	list := slices.Clone(task.Mounts)
	for _, target := range slices.Sorted(maps.Keys(img.Config.Config.Volumes)) {
		if !path.IsAbs(target) {
			return nil, fmt.Errorf("image %s: volume %q is not an absolute path", task.Image, target)
		}
		if !slices.ContainsFunc(list, func(m model.TaskMount) bool { return path.Clean(m.Target) == path.Clean(target) }) {
			list = append(list, model.TaskMount{Type: model.MountVolume, Target: target})
		}
	}
	return list, nil
}

// depth returns the number of directories above a path. Outer mounts come first.
func depth(target string) int { return strings.Count(strings.TrimSuffix(path.Clean(target), "/"), "/") }

// mounts returns a container's mounts: binds, volumes and tmpfs. It creates a named
// volume on first use. The anonymous volumes that no slot keeps are in the directory
// own, which is removed with the container.
func (im *Images) mounts(own string, wanted []model.TaskMount) (list []rootfs.Mount, err error) {
	byDepth := func(a, b model.TaskMount) int { return cmp.Compare(depth(a.Target), depth(b.Target)) }
	for _, m := range slices.SortedStableFunc(slices.Values(wanted), byDepth) {
		copyUp, lender := m.Type == model.MountVolume && !m.NoCopy, m.Lender
		if m.Type == model.MountVolume {
			if m, err = im.openVolume(own, m); err != nil {
				return nil, err
			}
		}
		mount := rootfs.Mount{Source: m.Source, Subpath: m.Subpath, Target: m.Target, ReadOnly: m.ReadOnly, CopyUp: copyUp}
		switch m.Type {
		case model.MountVolume:
		case model.MountTmpfs:
			mount.Source, mount.Exec, mount.Lender = "", m.Exec, lender
			mount.Options = im.tmpfsOptions(m)
		default:
			if mount.Source, mount.Entry, err = im.ReplaceSource(m); err != nil {
				return nil, err
			}
			if _, err := os.Stat(mount.Source); err != nil {
				return nil, fmt.Errorf("invalid mount config for type \"bind\": bind source path does not exist: %s", m.Source)
			}
		}
		list = append(list, mount)
	}
	return list, nil
}

// openVolume returns the mount that has a volume's content. A volume without a name is a
// directory in own.
func (im *Images) openVolume(own string, m model.TaskMount) (model.TaskMount, error) {
	if m.Source != "" {
		if err := im.Volumes.checkFirstUse(m); err != nil {
			return m, err
		}
		return im.Volumes.Mount(m)
	}
	dir := ownVolume(own, m.Target)
	if err := inode.MkdirAll(dir); err != nil {
		return m, err
	}
	if m.New == nil {
		m.New = &model.NewVolume{}
	}
	return mountContent(m, dir, m.New.Options)
}

// ownVolumes returns the directory of a container's anonymous volumes.
func (im *Images) ownVolumes(id string) string { return filepath.Join(im.FilesDir(id), "volumes") }

// ownVolume returns the directory of the anonymous volume at a target.
func ownVolume(own, target string) string {
	return filepath.Join(own, url.PathEscape(path.Clean(target)))
}

// tmpfsOptions returns the mount options of a tmpfs.
func (im *Images) tmpfsOptions(m model.TaskMount) string {
	var options []string
	if m.Mode != 0 {
		options = append(options, fmt.Sprintf("mode=%o", m.Mode))
	}
	if m.Size > 0 {
		options = append(options, fmt.Sprintf("size=%d", m.Size))
	}
	kind, _ := im.Kind()
	for option := range strings.SplitSeq(m.Tmpfs, ",") {
		applies := kind == image.ManyUsers || strings.HasPrefix(option, "nr_")
		if option != "" && applies { // else all files belong to one user
			options = append(options, option)
		}
	}
	return strings.Join(options, ",")
}
