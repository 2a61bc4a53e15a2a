package stack

import (
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/distribution/reference"
	"github.com/moby/moby/api/types/mount"
	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/rollout"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/stackfile"
)

/* A new name for a service

Without --prune, a service that has left the stack file goes on. If the file has it under a new name, two databases write
to one directory. But a stack may also consist of several files that are deployed one by one, and their services may share
a volume. A file does not say which case it is, so a service counts as renamed if it resembles the old one: it mounts a
volume at the same path, or has the same image. Unrelated services often share a bind mount, such as Docker's socket, so
there both have to agree, and the command too. */

// checkRenames refuses a service that begins to write to a volume beside its former self.
func (d *deployment) checkRenames(seen *rollout.View) error {
	var errs []error
	for i := range seen.Services {
		old := &seen.Services[i]
		if d.Prune || d.isInFiles(old.Spec.Name) || !mayWrite(old, seen.Tasks[old.ID]) {
			continue
		}
		for _, r := range d.services {
			errs = append(errs, d.checkRename(old, r))
		}
	}
	return errors.Join(errs...)
}

func (d *deployment) checkRename(old *swarm.Service, r *service) error {
	before, after := old.Spec.TaskTemplate.ContainerSpec, r.Spec.TaskTemplate.ContainerSpec
	for _, m := range after.Mounts {
		was := writerOf(before, &m)
		if was == nil || r.before != nil && writerOf(r.before.Spec.TaskTemplate.ContainerSpec, &m) != nil {
			continue
		}
		samePath, sameImage := path.Clean(was.Target) == path.Clean(m.Target), repository(before.Image) == repository(after.Image)
		sameCommand := slices.Equal(before.Command, after.Command) && slices.Equal(before.Args, after.Args)
		switch {
		case samePath && sameImage && sameCommand, m.Type == mount.TypeVolume && (samePath || sameImage):
			return fmt.Errorf(`service %s would write to %s beside service %s, which is no longer in the stack file. If you have renamed it, add --prune, `+
				`or run "ovnd service rm %[3]s" first. If both are meant to run, deploy their files together once, each with -c`, r.name(), m.Source, old.Spec.Name)
		case m.Type == mount.TypeVolume:
			d.CLI.Warn([]string{fmt.Sprintf("service %s shares volume %s with service %s, which is not in the stack file", r.name(), m.Source, old.Spec.Name)})
		}
	}
	return nil
}

// mayWrite reports whether a service has a task that has not ended, or is going to get one.
func mayWrite(s *swarm.Service, tasks []swarm.Task) bool {
	if r := s.Spec.Mode.Replicated; len(tasks) == 0 {
		return r == nil || r.Replicas == nil || *r.Replicas > 0
	}
	return slices.ContainsFunc(tasks, func(t swarm.Task) bool {
		return t.DesiredState != swarm.TaskStateRemove && !rollout.HasEnded(&t) && t.Status.State != swarm.TaskStateShutdown
	})
}

// writerOf returns the mount by which a container writes to the files that m writes to, or nil. c may be nil.
func writerOf(c *swarm.ContainerSpec, m *mount.Mount) *mount.Mount {
	if c == nil || !writesSharedFiles(m) {
		return nil
	}
	for i := range c.Mounts {
		other := &c.Mounts[i]
		a, b := subpath(other), subpath(m)
		if writesSharedFiles(other) && path.Clean(other.Source) == path.Clean(m.Source) && (strings.HasPrefix(a, b) || strings.HasPrefix(b, a)) {
			return other
		}
	}
	return nil
}

// writesSharedFiles reports whether another service with the same mount would write to the same files.
func writesSharedFiles(m *mount.Mount) bool {
	if o := m.VolumeOptions; o != nil && o.DriverConfig != nil && o.DriverConfig.Options["type"] == "tmpfs" {
		return false
	}
	isOwn := slices.ContainsFunc([]string{".Service.Name", ".Service.ID", ".Task.Name", ".Task.ID"}, func(word string) bool { return strings.Contains(m.Source, word) })
	return m.Source != "" && !m.ReadOnly && !isOwn && path.Ext(m.Source) != ".sock"
}

// subpath returns the mounted directory of a volume, with a slash at its end.
func subpath(m *mount.Mount) string {
	if m.VolumeOptions == nil {
		return "/"
	}
	return strings.TrimSuffix(path.Join("/", m.VolumeOptions.Subpath), "/") + "/"
}

// repository returns the name of an image without tag and digest.
func repository(image string) string {
	if named, err := reference.ParseNormalizedNamed(image); err == nil && !stackfile.IsProgram(image) {
		return named.Name()
	}
	return strings.TrimSuffix(image, ":latest")
}
