package stackfile

import (
	"fmt"
	"os"
	"path"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"
	"github.com/moby/moby/api/types/mount"

	"github.com/ovnd/ovnd/internal/model"
)

// defaultShmSize is the size of a task's /dev/shm.
const defaultShmSize = 64 << 20

// addMounts adds a service's volumes, bind mounts and tmpfs.
func (c *converter) addMounts(service *Service, s *types.ServiceConfig) error {
	if IsProgram(s.Image) && len(s.Tmpfs) > 0 {
		return unsupported("tmpfs", onlyForImages+": remove it")
	}
	spec := service.Spec.TaskTemplate.ContainerSpec
	for _, v := range s.Volumes {
		m, err := c.mount(&v)
		if err != nil {
			return err
		}
		spec.Mounts = append(spec.Mounts, m)
		if m.Type == mount.TypeBind && bool(valueOf(v.Bind).CreateHostPath) && !isTemplate(m.Source) {
			service.BindDirs = append(service.BindDirs, m.Source)
		}
	}
	for _, entry := range c.tmpfsOf(s) {
		m, err := c.tmpfs(s.Name, entry)
		switch {
		case err != nil:
			return err
		case !path.IsAbs(m.Target) || path.Clean(m.Target) == "/":
			c.ignore(s.Name, fmt.Sprintf("tmpfs %q", m.Target), "want an absolute path below /")
		case slices.ContainsFunc(spec.Mounts, func(o mount.Mount) bool { return path.Clean(o.Target) == path.Clean(m.Target) }):
			c.ignore(s.Name, "tmpfs "+m.Target, "the service has another mount there")
		default:
			spec.Mounts = append(spec.Mounts, m)
		}
	}
	return nil
}

func (c *converter) mount(v *types.ServiceVolumeConfig) (mount.Mount, error) {
	m := mount.Mount{Type: mount.Type(v.Type), Source: v.Source, Target: v.Target, ReadOnly: v.ReadOnly, Consistency: mount.Consistency(v.Consistency)}
	if propagation := valueOf(v.Bind).Propagation; propagation != "" {
		m.BindOptions = &mount.BindOptions{Propagation: mount.Propagation(propagation)}
	}
	if v.Tmpfs != nil {
		m.TmpfsOptions = &mount.TmpfsOptions{SizeBytes: int64(v.Tmpfs.Size), Mode: os.FileMode(v.Tmpfs.Mode)}
	}
	if m.Type != mount.TypeVolume || v.Source == "" {
		return m, nil
	}
	defined, ok := c.typed.Volumes[v.Source]
	if !ok {
		return m, undefined("volume", v.Source, c.typed.Volumes)
	}
	m.Source = c.scoped(v.Source, defined.Name, defined.External)
	m.VolumeOptions = &mount.VolumeOptions{NoCopy: valueOf(v.Volume).NoCopy, Subpath: valueOf(v.Volume).Subpath}
	if !bool(defined.External) || c.isCompose { // the new swarm of a test has no volumes, so it creates external ones too
		m.VolumeOptions.Labels = c.labels(defined.Labels)
	}
	if defined.Driver != "" || defined.DriverOpts != nil {
		m.VolumeOptions.DriverConfig = &mount.Driver{Name: defined.Driver, Options: defined.DriverOpts}
	}
	return m, nil
}

// tmpfsOf returns the entries of a service's tmpfs, and one for shm_size.
func (c *converter) tmpfsOf(s *types.ServiceConfig) []string {
	switch {
	case s.ShmSize == 0:
	case IsProgram(s.Image):
		c.ignore(s.Name, "shm_size", onlyForImages)
	case !c.isCompose && s.ShmSize >= defaultShmSize: // as in Docker's stacks; a smaller size is a limit
		c.ignore(s.Name, "shm_size", "")
	default:
		return append(slices.Clone(s.Tmpfs), fmt.Sprint("/dev/shm:size=", int64(s.ShmSize)))
	}
	return s.Tmpfs
}

// isLooseSize reports whether a tmpfs option allows no less than the kernel's default, which is half of the memory.
func isLooseSize(option string) bool {
	var percent int
	_, err := fmt.Sscanf(option, "size=%d%%", &percent)
	return err == nil && percent >= 50
}

// tmpfs reads TARGET[:OPTION,...]. It leaves out unknown options, because Docker deploys such a file.
func (c *converter) tmpfs(service, entry string) (mount.Mount, error) {
	target, options, _ := strings.Cut(entry, ":")
	m := mount.Mount{Type: mount.TypeTmpfs, Target: target, TmpfsOptions: &mount.TmpfsOptions{}}
	for option := range strings.SplitSeq(options, ",") {
		var parsed model.TaskMount
		const usage = "use size in bytes as in 64m, mode, uid, gid, exec and ro"
		name, _, _ := strings.Cut(option, "=")
		if err := parsed.SetTmpfs(option); err != nil && hasWord("size mode uid gid nr_inodes nr_blocks nosymfollow", name) && !isLooseSize(option) {
			return m, unsupported("tmpfs option "+option, usage)
		} else if err != nil {
			c.ignore(service, "tmpfs option "+option, usage)
			continue
		}
		switch name {
		case "", "rw":
		case "ro":
			m.ReadOnly = true
		case "size":
			m.TmpfsOptions.SizeBytes = parsed.Size
		case "mode":
			m.TmpfsOptions.Mode = parsed.Mode
		default:
			m.TmpfsOptions.Options = append(m.TmpfsOptions.Options, strings.SplitN(option, "=", 2))
		}
	}
	return m, nil
}
