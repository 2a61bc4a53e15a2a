package containers

import (
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/mount"

	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/node/internal/images"
)

func invalidMount(format string, args ...any) error {
	return cerrdefs.ErrInvalidArgument.WithMessage(fmt.Sprintf(format, args...))
}

// resolveMounts returns the mounts of a new container: those from Docker's four kinds
// of options, and an unnamed volume for each volume directory of the image.
func (s *Store) resolveMounts(rec *record) ([]mountRecord, error) {
	hc := rec.HostConfig
	var list []mountRecord
	add := func(m mountRecord, err error) error {
		if err != nil {
			return err
		}
		m.Destination = path.Clean(m.Destination)
		m.Task.Target = m.Destination
		if slices.ContainsFunc(list, func(o mountRecord) bool { return o.Destination == m.Destination }) {
			return invalidMount("Duplicate mount point: %s", m.Destination)
		}
		list = append(list, m)
		return nil
	}
	for _, spec := range hc.Binds {
		if err := add(parseBind(spec)); err != nil {
			return nil, err
		}
	}
	for _, m := range hc.Mounts {
		if err := add(s.mountOf(m)); err != nil {
			return nil, err
		}
	}
	for target, options := range hc.Tmpfs {
		if err := add(parseTmpfs(target, options)); err != nil {
			return nil, err
		}
	}
	has := func(target string) bool {
		return slices.ContainsFunc(list, func(m mountRecord) bool { return m.Destination == path.Clean(target) })
	}
	for _, from := range hc.VolumesFrom {
		more, err := s.mountsFrom(from)
		if err != nil {
			return nil, err
		}
		for _, m := range more {
			if !has(m.Destination) {
				list = append(list, m)
			}
		}
	}
	for target := range rec.Config.Volumes {
		if !path.IsAbs(target) {
			return nil, invalidMount("invalid volume specification: '%s': mount path must be absolute", target)
		}
		if !has(target) {
			if err := add(volumeMount("", target, true, false), nil); err != nil {
				return nil, err
			}
		}
	}
	if slices.ContainsFunc(list, s.isNewVolume) { // its data would not be where the user expects
		if err := images.CheckVolumeDriver(hc.VolumeDriver); err != nil {
			return nil, err
		}
	}
	return list, s.makeSources(list)
}

// isNewVolume reports whether a mount is a volume that does not exist yet.
func (s *Store) isNewVolume(m mountRecord) bool {
	if m.Task.Type != model.MountVolume {
		return false
	}
	_, err := s.cfg.Images.Volumes.Get(m.Name)
	return err != nil
}

// makeSources creates the volumes, so that they exist before the container runs, and
// completes their description for clients.
func (s *Store) makeSources(list []mountRecord) error {
	for i := range list {
		m := &list[i]
		if m.Task.Type != model.MountVolume {
			continue
		}
		if m.Task.New == nil {
			m.Task.New = &model.NewVolume{}
		}
		if m.Anonymous {
			m.Task.New.Labels = images.AnonymousLabels(m.Task.New.Labels)
		}
		if v, err := s.cfg.Images.Volumes.Get(m.Name); err == nil {
			if err := images.CheckSameOptions(v, m.Task.New.Options); err != nil {
				return err
			}
		}
		content, err := s.cfg.Images.Volumes.Mount(m.Task)
		if err != nil {
			return err
		}
		m.Source = content.Source
	}
	return nil
}

func volumeMount(name, target string, writable, noCopy bool) mountRecord {
	m := mountRecord{
		Anonymous: name == "",
		Name:      name,
	}
	if m.Anonymous {
		m.Name = model.NewID()
	}
	m.Type, m.Destination, m.Driver, m.Mode, m.RW = mount.TypeVolume, target, "local", "z", writable
	m.Task = model.TaskMount{Type: model.MountVolume, Source: m.Name, ReadOnly: !writable, NoCopy: noCopy}
	return m
}

func bindMount(source, target, mode string, writable bool) mountRecord {
	var m mountRecord
	m.Type, m.Source, m.Destination, m.Mode, m.RW, m.Propagation = mount.TypeBind, source, target, mode, writable, mount.PropagationRPrivate
	m.Task = model.TaskMount{Source: source, ReadOnly: !writable}
	return m
}

// parseBind parses a mount of -v: SOURCE:TARGET[:OPTIONS], or TARGET alone. Like Docker
// it creates a missing source directory.
func parseBind(spec string) (mountRecord, error) {
	parts := strings.Split(spec, ":")
	if len(parts) > 3 || slices.Contains(parts, "") {
		return mountRecord{}, invalidMount("invalid volume specification: '%s'", spec)
	}
	if len(parts) == 1 {
		parts = []string{"", parts[0]}
	}
	source, target, mode := parts[0], parts[1], ""
	if len(parts) == 3 {
		mode = parts[2]
	}
	if !path.IsAbs(target) || path.Clean(target) == "/" {
		return mountRecord{}, invalidMount("invalid volume specification: '%s': invalid mount config for type \"bind\": invalid mount path: '%s' mount path must be absolute, and not '/'", spec, target)
	}
	writable, noCopy := true, false
	for option := range strings.SplitSeq(mode, ",") {
		switch option {
		case "", "rw", "z", "Z", "consistent", "cached", "delegated":
		case "ro":
			writable = false
		case "nocopy":
			noCopy = true
		default:
			if !slices.Contains(mount.Propagations, mount.Propagation(option)) {
				return mountRecord{}, invalidMount("invalid volume specification: '%s': invalid mode: %s", spec, mode)
			}
		}
	}
	if !path.IsAbs(source) {
		if source != "" && !model.IsVolumeName(source) {
			return mountRecord{}, invalidMount("create %s: %q includes invalid characters for a local volume name, only \"[a-zA-Z0-9][a-zA-Z0-9_.-]\" are allowed. If you intended to pass a host directory, use absolute path", source, source)
		}
		return volumeMount(source, target, writable, noCopy), nil
	}
	if _, err := os.Stat(source); err != nil && !images.IsDockerPath(source) {
		if err := inode.MkdirAll(source); err != nil {
			return mountRecord{}, invalidMount("error while creating mount source path '%s': %v", source, err)
		}
	}
	return bindMount(path.Clean(source), target, mode, writable), nil
}

// mountOf converts a mount of --mount.
func (s *Store) mountOf(m mount.Mount) (mountRecord, error) {
	problem := func(text string) (mountRecord, error) {
		return mountRecord{}, invalidMount("invalid mount config for type %q: %s", m.Type, text)
	}
	if m.Target == "" {
		return problem("field Target must not be empty")
	}
	if !path.IsAbs(m.Target) {
		return problem(fmt.Sprintf("invalid mount path: '%s' mount path must be absolute", m.Target))
	}
	switch m.Type {
	case mount.TypeBind:
		if m.Source == "" {
			return problem("field Source must not be empty")
		}
		if !path.IsAbs(m.Source) {
			return problem(fmt.Sprintf("invalid mount path: '%s' mount path must be absolute", m.Source))
		}
		if _, err := os.Stat(m.Source); err != nil && !images.IsDockerPath(m.Source) {
			if m.BindOptions == nil || !m.BindOptions.CreateMountpoint {
				return problem("bind source path does not exist: " + m.Source)
			}
			if err := inode.MkdirAll(m.Source); err != nil {
				return problem(err.Error())
			}
		}
		return bindMount(m.Source, m.Target, "", !m.ReadOnly), nil
	case mount.TypeVolume:
		if m.Source != "" && !model.IsVolumeName(m.Source) {
			return problem(fmt.Sprintf("%q is not a valid volume name", m.Source))
		}
		out := volumeMount(m.Source, m.Target, !m.ReadOnly, false)
		o := m.VolumeOptions
		if o == nil {
			return out, nil
		}
		if o.Subpath != "" && !filepath.IsLocal(o.Subpath) {
			return problem("subpath must be a relative path within the volume")
		}
		out.Task.NoCopy, out.Task.Subpath, out.Task.New = o.NoCopy, o.Subpath, &model.NewVolume{Labels: o.Labels}
		if d := o.DriverConfig; d != nil {
			out.Task.New.Options = d.Options
			return out, images.CheckVolumeDriver(d.Name)
		}
		return out, nil
	case mount.TypeTmpfs:
		if m.Source != "" {
			return problem("field Source must not be specified")
		}
		out := tmpfsMount(m.Target)
		out.RW = !m.ReadOnly
		out.Task.ReadOnly = m.ReadOnly
		if o := m.TmpfsOptions; o != nil {
			out.Task.Size, out.Task.Mode = o.SizeBytes, o.Mode
			for _, option := range o.Options {
				if err := out.Task.SetTmpfs(strings.Join(option, "=")); err != nil {
					return problem(err.Error())
				}
			}
		}
		return out, nil
	}
	return problem("the supported types are bind, volume and tmpfs")
}

func tmpfsMount(target string) (m mountRecord) {
	m.Type, m.Destination, m.RW = mount.TypeTmpfs, target, true
	m.Task.Type = model.MountTmpfs
	return m
}

// parseTmpfs parses the options of --tmpfs.
func parseTmpfs(target, options string) (mountRecord, error) {
	if !path.IsAbs(target) || path.Clean(target) == "/" {
		return mountRecord{}, invalidMount("invalid tmpfs mount: '%s' must be absolute, and not '/'", target)
	}
	m := tmpfsMount(target)
	m.Mode = options
	if err := m.Task.SetTmpfs(options); err != nil {
		return m, invalidMount("--tmpfs %s: %v", target, err)
	}
	m.RW = !m.Task.ReadOnly
	return m, nil
}

// mountsFrom returns the volumes and bind mounts of another container: NAME[:ro].
func (s *Store) mountsFrom(spec string) ([]mountRecord, error) {
	name, mode, _ := strings.Cut(spec, ":")
	if mode != "" && mode != "ro" && mode != "rw" && mode != "z" {
		return nil, invalidMount("invalid mode for volumes-from: %s", mode)
	}
	from := s.named(name)
	if from == nil {
		return nil, invalidMount("No such container: %s", name) // not of class not found: the docker CLI would pull the image
	}
	list := slices.Clone(from.record().Mounts)
	for i := range list {
		if mode == "ro" {
			list[i].RW, list[i].Task.ReadOnly = false, true
		}
	}
	return list, nil
}
