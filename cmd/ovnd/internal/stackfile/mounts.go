package stackfile

import (
	"errors"
	"fmt"
	"os"
	"path"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"
	"github.com/moby/moby/api/types/mount"

	"github.com/ovnd/ovnd/internal/model"
)

// addMounts adds a service's volumes, bind mounts and tmpfs.
func (c *converter) addMounts(service *Service, s *types.ServiceConfig) error {
	if len(s.VolumesFrom) > 0 {
		return errors.New(`volumes_from is not supported: define a volume under "volumes:", and mount it in both services`)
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
		m := c.tmpfs(s.Name, entry)
		switch {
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
	if IsProgram(s.Image) && len(s.Tmpfs) > 0 {
		c.ignore(s.Name, "tmpfs", onlyForImages)
		s.Tmpfs = nil
	}
	switch {
	case s.ShmSize == 0:
	case IsProgram(s.Image):
		c.ignore(s.Name, "shm_size", onlyForImages)
	case !c.isCompose:
		c.ignore(s.Name, "shm_size", "")
	default:
		return append(slices.Clone(s.Tmpfs), fmt.Sprint("/dev/shm:size=", int64(s.ShmSize)))
	}
	return s.Tmpfs
}

// tmpfs reads TARGET[:OPTION,...]. It leaves out the options that a manager would refuse: Docker deploys such a file.
func (c *converter) tmpfs(service, entry string) mount.Mount {
	target, options, _ := strings.Cut(entry, ":")
	m := mount.Mount{Type: mount.TypeTmpfs, Target: target, TmpfsOptions: &mount.TmpfsOptions{}}
	for option := range strings.SplitSeq(options, ",") {
		var parsed model.TaskMount
		if err := parsed.SetTmpfs(option); err != nil {
			c.ignore(service, "tmpfs option "+option, "use size in bytes as in 64m, mode, uid, gid, exec and ro")
			continue
		}
		switch name, _, _ := strings.Cut(option, "="); name {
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
	return m
}
