package compose

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"
	"github.com/docker/go-units"
	"github.com/moby/moby/api/types/mount"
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
		m, err := parseTmpfs(entry)
		if err != nil {
			return fmt.Errorf("tmpfs %s: %w", entry, err)
		}
		if slices.ContainsFunc(spec.Mounts, func(o mount.Mount) bool { return o.Target == m.Target }) {
			c.ignore(s.Name, "tmpfs "+m.Target, "the service has another mount there")
			continue
		}
		spec.Mounts = append(spec.Mounts, m)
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
	if !defined.External {
		m.VolumeOptions.Labels = c.labels(defined.Labels)
	}
	if defined.Driver != "" || defined.DriverOpts != nil {
		m.VolumeOptions.DriverConfig = &mount.Driver{Name: defined.Driver, Options: defined.DriverOpts}
	}
	return m, nil
}

// tmpfsOf returns the entries of a service's tmpfs, and one for shm_size.
func (c *converter) tmpfsOf(s *types.ServiceConfig) []string {
	if isProgram(s.Image) && len(s.Tmpfs) > 0 {
		c.ignore(s.Name, "tmpfs", onlyForImages)
		s.Tmpfs = nil
	}
	switch {
	case s.ShmSize == 0:
	case isProgram(s.Image):
		c.ignore(s.Name, "shm_size", onlyForImages)
	case !c.isCompose:
		c.ignore(s.Name, "shm_size", "")
	default:
		return append(slices.Clone(s.Tmpfs), fmt.Sprint("/dev/shm:size=", int64(s.ShmSize)))
	}
	return s.Tmpfs
}

// parseTmpfs reads TARGET[:OPTION,...]. The manager checks the options that have no field.
func parseTmpfs(entry string) (m mount.Mount, err error) {
	target, options, _ := strings.Cut(entry, ":")
	m = mount.Mount{Type: mount.TypeTmpfs, Target: target, TmpfsOptions: &mount.TmpfsOptions{}}
	for option := range strings.SplitSeq(options, ",") {
		switch name, value, _ := strings.Cut(option, "="); name {
		case "", "rw":
		case "ro":
			m.ReadOnly = true
		case "size":
			size, wrong := units.RAMInBytes(value)
			m.TmpfsOptions.SizeBytes, err = size, cmp.Or(err, wrong)
		case "mode":
			mode, wrong := strconv.ParseUint(value, 8, 32)
			m.TmpfsOptions.Mode, err = os.FileMode(mode), cmp.Or(err, wrong)
		default:
			m.TmpfsOptions.Options = append(m.TmpfsOptions.Options, strings.SplitN(option, "=", 2))
		}
	}
	return m, err
}
