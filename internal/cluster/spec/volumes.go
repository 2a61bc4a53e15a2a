package spec

import (
	"cmp"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"

	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/label"
)

// LabelVolumePrefix and the name of a volume are the label of a node that has the volume.
const LabelVolumePrefix = "ovnd.volume."

// VolumePolicy returns the value of label.Volumes among the labels of a service, or else of its
// containers: stack files have both, and people mix them up.
func VolumePolicy(service *swarmapi.Annotations, t *swarmapi.TaskSpec) string {
	c := t.GetContainer()
	if c == nil {
		return ""
	}
	return cmp.Or(service.Labels[label.Volumes.Key], c.Labels[label.Volumes.Key])
}

// perRun matches templates that give each node or each task a volume of its own.
var perRun = regexp.MustCompile(`{{.*\.(Node\b|Task\.ID|Task\.Name)`)

// LocalVolumes returns the sorted names of the volumes whose files stay on a task's node and
// that its successor needs. Templates are not expanded. Volumes with options are left out: they
// are a tmpfs, or a directory that the nodes may share.
func LocalVolumes(t *swarmapi.TaskSpec) []string { return localVolumes(t, true) }

func localVolumes(t *swarmapi.TaskSpec, withReadOnly bool) (names []string) {
	c := t.GetContainer()
	if c == nil {
		return nil
	}
	for i := range c.Mounts {
		m := &c.Mounts[i]
		if m.Type != swarmapi.MountTypeVolume || m.Source == "" || m.ReadOnly && !withReadOnly || perRun.MatchString(m.Source) {
			continue
		}
		if o := m.VolumeOptions; o != nil && o.DriverConfig != nil {
			if d := o.DriverConfig; cmp.Or(d.Name, "local") != "local" || len(d.Options) > 0 {
				continue
			}
		}
		names = append(names, m.Source)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// TaskVolumes is LocalVolumes with templates expanded. A task of a global service has none,
// because it never moves.
func TaskVolumes(t *swarmapi.Task) []string { return expandVolumes(t, LocalVolumes(&t.Spec)) }

// PinnedVolumes returns those of TaskVolumes that keep a task's slot on their node. policy is its service's VolumePolicy.
func PinnedVolumes(t *swarmapi.Task, policy string) []string {
	if policy == label.VolumesAny {
		return nil
	}
	return expandVolumes(t, localVolumes(&t.Spec, policy == label.VolumesPin))
}

// PinsTasks reports whether a service's tasks may be tied to their nodes, so that they should go on after an outage.
func PinsTasks(s *swarmapi.ServiceSpec) bool {
	if policy := VolumePolicy(&s.Annotations, &s.Task); policy != "" {
		return policy == label.VolumesPin
	}
	return hasStableSlots(s) || !IsGlobal(s) && len(localVolumes(&s.Task, false)) > 0
}

func expandVolumes(t *swarmapi.Task, names []string) []string {
	isGlobal := t.Slot == 0 && t.JobIteration == nil
	if isGlobal || len(names) == 0 {
		return nil
	}
	if !strings.Contains(strings.Join(names, ""), "{{") {
		return names
	}
	own := *t // without the volumes that perRun matches, which expansion would hide
	c := &swarmapi.ContainerSpec{}
	for _, name := range names {
		c.Mounts = append(c.Mounts, swarmapi.Mount{Type: swarmapi.MountTypeVolume, Source: name})
	}
	own.Spec.Runtime = &swarmapi.TaskSpec_Container{Container: c}
	expanded, err := expand(&own, nil)
	if err != nil {
		return nil // its node rejects the task
	}
	return LocalVolumes(&expanded.Spec)
}

// VolumesOnNode returns the named volumes without options of a task of any mode, as its node calls them.
func VolumesOnNode(t *swarmapi.Task, n *swarmapi.Node) []string {
	if c := t.Spec.GetContainer(); c == nil || len(c.Mounts) == 0 {
		return nil
	}
	expanded, err := expand(t, n.Description)
	if err != nil {
		return nil // its node rejects the task
	}
	return LocalVolumes(&expanded.Spec)
}

// IsGlobal reports whether a service has a task on each node.
func IsGlobal(s *swarmapi.ServiceSpec) bool { return s.GetGlobal() != nil || s.GetGlobalJob() != nil }

// warnOtherVolumes returns a warning for each target at which an update replaces a named volume.
func warnOtherVolumes(old, s *swarmapi.ServiceSpec) (warnings []string) {
	before, after := old.Task.GetContainer(), s.Task.GetContainer()
	if before == nil || after == nil {
		return nil
	}
	volumes := make(map[string]string) // by target
	for _, m := range before.Mounts {
		if m.Type == swarmapi.MountTypeVolume && m.Source != "" {
			volumes[path.Clean(m.Target)] = m.Source
		}
	}
	for _, m := range after.Mounts {
		was, ok := volumes[path.Clean(m.Target)]
		if !ok || was == m.Source {
			continue
		}
		now := cmp.Or(m.Source, "an empty mount")
		if m.Type == swarmapi.MountTypeVolume && m.Source != "" {
			now = "volume " + m.Source
		}
		warnings = append(warnings, fmt.Sprintf("service %s: %s changes from volume %s to %s. The files stay in %s: mount that volume again if the service needs them",
			s.Annotations.Name, m.Target, was, now, was))
	}
	return warnings
}
