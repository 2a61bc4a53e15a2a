package spec

import (
	"fmt"
	"slices"

	"github.com/moby/moby/v2/errdefs"
	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/cluster/inspect"
	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/model"
)

// slotsConstraint keeps stable slots from nodes that would hide their names, and not wait for a predecessor.
const slotsConstraint = "engine.labels." + model.EngineLabelSlots + "==true"

// SlotsLabel names the label of stable slots in messages.
var SlotsLabel = "label " + label.StableSlots.Key + "=stable"

func hasStableSlots(s *swarmapi.ServiceSpec) bool { return label.StableSlots.Of(s.Annotations.Labels) }

// checkSlots refuses the settings that contradict stable slots.
func checkSlots(s *swarmapi.ServiceSpec) error {
	if !hasStableSlots(s) {
		return nil
	}
	var p problems
	if r := s.GetReplicated(); r == nil {
		p.addf("%s needs the mode replicated: global services and jobs have no lasting slots", SlotsLabel)
	} else if r.Replicas > model.MaxStableSlots {
		p.addf("%s allows at most %d replicas, not %d: split the service", SlotsLabel, model.MaxStableSlots, r.Replicas)
	}
	checkOrder := func(flag string, c *swarmapi.UpdateConfig) {
		if c != nil && c.Order == swarmapi.UpdateConfig_START_FIRST {
			p.addf("%s start-first cannot be combined with %s, because two tasks would share a slot's address and volumes: use stop-first", flag, SlotsLabel)
		}
	}
	checkOrder("--update-order", s.Update)
	checkOrder("--rollback-order", s.Rollback)
	if VolumePolicy(&s.Annotations, &s.Task) == label.VolumesAny {
		p.addf("%s pins volumes, so it cannot be combined with %s=%s: remove one of the labels", SlotsLabel, label.Volumes, label.VolumesAny)
	}
	if IsSidecar(s.Task.GetContainer().Image) {
		p.addf("%s does not apply to sidecars, which have no slots: remove the label", SlotsLabel)
	}
	if forOthers(s) {
		p.addf("%s needs ovnd's nodes, but the constraints allow only Docker's: remove the label or the constraint", SlotsLabel)
	}
	return errdefs.InvalidParameter(inUsersWords(p.err(), s.Annotations.Labels))
}

// warnSlots returns the warnings about stable slots that need no look at the service's tasks. current may be nil.
func warnSlots(sw *Swarm, s, current *swarmapi.ServiceSpec) (texts []string) {
	name, wasStable := s.Annotations.Name, current != nil && hasStableSlots(current)
	if !hasStableSlots(s) || s.GetReplicated() == nil {
		if wasStable {
			texts = append(texts, fmt.Sprintf("service %s loses the %s: its next tasks get new addresses", name, SlotsLabel))
		}
		return texts
	}
	if old := sw.nodesWhere(inspect.LacksStableSlots); len(old) > 0 {
		texts = append(texts, fmt.Sprintf("%s cannot apply the %s: tasks of service %s do not run there, and clients there resolve only a task's host name, and only while the task is healthy. That needs ovnd instead of Docker",
			someNodes(old), SlotsLabel, name))
	}
	replicas := s.GetReplicated().Replicas
	if shared := sharedVolumes(s); len(shared) > 0 && replicas > 1 {
		texts = append(texts, fmt.Sprintf("all slots of service %s name the volume %s, so slots on the same node share its files. To give each slot its own volume, name it %s-{{.Task.Slot}}",
			name, shared[0], shared[0]))
	}
	if wasStable && current.GetReplicated() != nil && replicas > current.GetReplicated().Replicas && mayRollBack(s, current) {
		texts = append(texts, fmt.Sprintf("if this update of service %s fails and rolls back, several slots may restart at once; to prevent that, scale up in an update of its own", name))
	}
	return texts
}

// sharedVolumes returns the writable volumes that have the same name in each slot.
func sharedVolumes(s *swarmapi.ServiceSpec) []string {
	of := func(slot uint64) []string {
		return PinnedVolumes(&swarmapi.Task{Slot: slot, Spec: s.Task, ServiceAnnotations: s.Annotations}, "")
	}
	second := of(2)
	return slices.DeleteFunc(of(1), func(volume string) bool { return !slices.Contains(second, volume) })
}
