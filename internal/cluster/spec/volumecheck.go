package spec

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/moby/moby/v2/errdefs"
	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/model"
)

const (
	// optionsTimeout limits the wait for the nodes' volumes. externalTimeout is longer, because silence may then refuse
	// a service.
	optionsTimeout  = 2 * time.Second
	externalTimeout = 6 * time.Second
	// maxCheckedVolumes limits the names of one service that are checked, after its templates are expanded.
	maxCheckedVolumes = 1000
)

// unpredictable matches the templates whose values do not exist before the service or the task does.
var unpredictable = regexp.MustCompile(`{{.*\.(Service\.ID|Task\.ID|Task\.Name)\b`)

// A volumeCheck compares the named volumes of a service with those of the nodes that may run it.
type volumeCheck struct {
	spec    *swarmapi.ServiceSpec
	req     Request
	nodes   []*swarmapi.Node
	answers map[string]model.VolumeAnswer // by node ID
}

// A wantedVolume is a mount of a service.
type wantedVolume struct {
	model.TaskMount                  // with its templates
	external        bool             // it has to exist
	before          *model.TaskMount // of the same volume in the service's current spec; nil: none
	// onNode has the mount as each slot's task on a node would get it, by node ID.
	onNode map[string][]model.TaskMount
}

// checkVolumes refuses a service that would not get the volumes which it describes. It checks only the mounts that the
// request adds or changes, unless that is from a stack file, so a service can always be scaled and rolled back.
func (m *Manager) checkVolumes(ctx context.Context, sw *Swarm, s *swarmapi.ServiceSpec, req Request) (warnings []string, err error) {
	c := volumeCheck{spec: s, req: req}
	wanted := c.wanted()
	if len(wanted) == 0 || m.Volumes == nil || req.Rollback {
		return nil, nil
	}
	nodes, err := sw.Nodes()
	if err != nil {
		return nil, err
	}
	if c.nodes = Candidates(nodes, s.Task.Placement); len(c.nodes) == 0 { // the user has yet to label one
		c.nodes = nodes
	}
	if !c.ask(ctx, m.Volumes, wanted) {
		return []string{fmt.Sprintf("service %s has more than %d volumes, so they are not checked", s.Annotations.Name, maxCheckedVolumes)}, nil
	}
	var errs []error
	for _, w := range wanted {
		if !w.external {
			errs = append(errs, cmp.Or(c.checkOptions(w), c.checkChange(w)))
			continue
		}
		warning, err := c.checkExternal(w)
		if errs = append(errs, err); warning != "" {
			warnings = append(warnings, warning)
		}
	}
	return warnings, errdefs.InvalidParameter(errors.Join(errs...))
}

// wanted returns the mounts to check.
func (c *volumeCheck) wanted() (list []*wantedVolume) {
	for _, m := range c.spec.Task.GetContainer().Mounts {
		if m.Type != swarmapi.MountTypeVolume || m.Source == "" || m.VolumeOptions == nil {
			continue
		}
		if d := m.VolumeOptions.DriverConfig; d != nil && cmp.Or(d.Name, "local") != "local" { // a plugin of Docker's nodes
			continue
		}
		w := &wantedVolume{TaskMount: mountFromAPI(&m), before: c.currentMount(m.Source)}
		// Docker's API has no field for "external". A stack file gives all its other volumes a label.
		w.external = c.spec.Annotations.Labels[stackLabel] != "" && len(m.VolumeOptions.Labels) == 0 && !w.New.Prescribes()
		unchanged := w.before != nil && !w.New.Refuses(optionsOf(w.before))
		if (w.external || w.New.Prescribes()) && (c.req.FromFile || !unchanged) && c.isPredictable(w) {
			list = append(list, w)
		}
	}
	return list
}

func (c *volumeCheck) currentMount(source string) *model.TaskMount {
	if c.req.Current == nil || c.req.Current.Spec.Task.GetContainer() == nil {
		return nil
	}
	for _, m := range c.req.Current.Spec.Task.GetContainer().Mounts {
		if m.Type == swarmapi.MountTypeVolume && m.Source == source {
			return new(mountFromAPI(&m))
		}
	}
	return nil
}

func optionsOf(m *model.TaskMount) map[string]string {
	if m.New == nil {
		return nil
	}
	return m.New.Options
}

// mentions reports whether the name or the options of a mount have a word of templates.
func (w *wantedVolume) mentions(word string) bool { return strings.Contains(w.templates(), word) }

func (w *wantedVolume) templates() string {
	return w.Source + model.VolumeOptionsText(optionsOf(&w.TaskMount))
}

func (c *volumeCheck) isPredictable(w *wantedVolume) bool {
	return !unpredictable.MatchString(w.templates()) && (c.spec.GetReplicatedJob() == nil || !w.mentions(".Task.Slot"))
}

// ask asks the nodes for the volumes. It returns false if these are too many.
func (c *volumeCheck) ask(ctx context.Context, finder model.VolumeFinder, wanted []*wantedVolume) bool {
	names, timeout := make(map[string]bool), optionsTimeout
	for _, w := range wanted {
		if w.external {
			timeout = externalTimeout
		}
		if !c.expandOnNodes(w, names) {
			return false
		}
	}
	ids := make([]string, len(c.nodes))
	for i, n := range c.nodes {
		ids[i] = n.ID
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if len(names) > 0 { // or the query would mean all
		c.answers = finder.FindVolumes(ctx, ids, model.VolumeQuery{Names: slices.Sorted(maps.Keys(names))})
	}
	return true
}

// expandOnNodes fills in w.onNode, and adds the volumes' names to a set. It returns false if the set gets too large.
func (c *volumeCheck) expandOnNodes(w *wantedVolume, names map[string]bool) bool {
	w.onNode = make(map[string][]model.TaskMount)
	var mounts []model.TaskMount
	for i, n := range c.nodes {
		if i == 0 || IsGlobal(c.spec) || w.mentions(".Node.") {
			mounts = c.expandSlots(w, n)
		}
		w.onNode[n.ID] = mounts
		for _, m := range mounts {
			names[m.Source] = true
		}
		if len(names) > maxCheckedVolumes {
			return false
		}
	}
	return true
}

// expandSlots leaves out the mounts that a node would reject.
func (c *volumeCheck) expandSlots(w *wantedVolume, n *swarmapi.Node) (mounts []model.TaskMount) {
	first, last := uint64(1), uint64(1)
	if r := c.spec.GetReplicated(); r != nil && w.mentions(".Task.Slot") {
		last = min(r.Replicas, maxCheckedVolumes+1)
	} else if IsGlobal(c.spec) {
		first, last = 0, 0
	}
	m := swarmapi.Mount{Type: swarmapi.MountTypeVolume, Source: w.Source}
	if w.New != nil {
		m.VolumeOptions = &swarmapi.Mount_VolumeOptions{Labels: w.New.Labels, DriverConfig: &swarmapi.Driver{Options: w.New.Options}}
	}
	t := &swarmapi.Task{NodeID: n.ID, ServiceAnnotations: c.spec.Annotations}
	t.Spec.Runtime = &swarmapi.TaskSpec_Container{Container: &swarmapi.ContainerSpec{Mounts: []swarmapi.Mount{m}}}
	for t.Slot = first; t.Slot <= last; t.Slot++ {
		if expanded, err := expand(t, n.Description); err == nil && model.IsVolumeName(expanded.Spec.GetContainer().Mounts[0].Source) {
			mounts = append(mounts, mountFromAPI(&expanded.Spec.GetContainer().Mounts[0]))
		}
	}
	return mounts
}

// volumeOn returns a node's volume, or nil if the node lacks it or has not answered.
func (c *volumeCheck) volumeOn(n *swarmapi.Node, name string) *model.NodeVolume {
	volumes := c.answers[n.ID].Volumes
	if i := slices.IndexFunc(volumes, func(v model.NodeVolume) bool { return v.Name == name }); i >= 0 {
		return &volumes[i]
	}
	return nil
}

// checkOptions refuses a volume that a node has with other options.
func (c *volumeCheck) checkOptions(w *wantedVolume) error {
	for _, n := range c.nodes {
		for _, m := range w.onNode[n.ID] {
			v := c.volumeOn(n, m.Source)
			if v == nil || len(v.Damaged) > 0 || !m.New.Refuses(v.Options) { // the mount repairs a damaged volume
				continue
			}
			return fmt.Errorf(`volume %s has %s on node %s, but the service asks for %s. Choose another name for the volume, or %s. `+
				`Or remove its services, and delete it with "ovnd volume rm --node %[3]s %[1]s"`,
				m.Source, model.VolumeOptionsText(v.Options), Hostname(n), model.VolumeOptionsText(m.New.Options), c.howToKeep())
		}
	}
	return nil
}

func (c *volumeCheck) howToKeep() string {
	if c.spec.Annotations.Labels[stackLabel] != "" {
		return `use it as it is with "external: true"`
	}
	return "use it as it is by leaving volume-opt out"
}

// checkChange refuses other options for a service's volume while a node that may have the old volume cannot be asked.
func (c *volumeCheck) checkChange(w *wantedVolume) error {
	if w.before == nil || !w.before.New.Prescribes() || !w.New.Refuses(optionsOf(w.before)) {
		return nil
	}
	for _, n := range c.nodes {
		if err := c.answers[n.ID].Err; err != nil {
			return fmt.Errorf("the options of volume %s change, but node %s may still have it with %s, and cannot be asked: %w. Choose another name for the volume",
				w.Source, Hostname(n), model.VolumeOptionsText(optionsOf(w.before)), err)
		}
	}
	return nil
}

// A presence sorts the nodes by whether they have one slot's volume.
type presence struct {
	name             string // as the first node that lacks the volume would call it
	have, lack, mute []*swarmapi.Node
}

// presenceOf believes the label of a node that cannot be asked.
func (c *volumeCheck) presenceOf(w *wantedVolume, slot int) (p presence) {
	for _, n := range c.nodes {
		if slot >= len(w.onNode[n.ID]) {
			continue
		}
		name, isMute := w.onNode[n.ID][slot].Source, c.answers[n.ID].Err != nil
		_, labelled := n.Spec.Annotations.Labels[LabelVolumePrefix+name]
		if len(p.lack) == 0 {
			p.name = name
		}
		switch {
		case c.volumeOn(n, name) != nil, isMute && labelled:
			p.have = append(p.have, n)
		case isMute:
			p.mute = append(p.mute, n)
		default:
			p.lack = append(p.lack, n)
		}
	}
	return p
}

// checkExternal refuses an external volume if a task would have to create it.
func (c *volumeCheck) checkExternal(w *wantedVolume) (warning string, err error) {
	for slot := 0; ; slot++ {
		p := c.presenceOf(w, slot)
		active := slices.DeleteFunc(slices.Clone(p.lack), func(n *swarmapi.Node) bool { return n.Spec.Availability != swarmapi.NodeAvailabilityActive })
		switch {
		case len(p.have)+len(p.lack)+len(p.mute) == 0:
			return warning, nil
		case len(active) > 0 && (IsGlobal(c.spec) || w.mentions(".Node.")):
			return "", fmt.Errorf(`volume %s is external, and each node of the service needs its own, but it is missing on %s: run "ovnd volume create" there, or add a constraint`, p.name, nodeNames(active))
		case len(p.have) > 0 && len(active) > 0 && c.mayLeave(w):
			warning = fmt.Sprintf("external volume %s is missing on %s, where a task of service %s would get an empty one: create it there, or add a constraint", p.name, nodeNames(active), c.spec.Annotations.Name)
		case len(p.have) > 0:
		case len(p.mute) == 0:
			return "", fmt.Errorf(`volume %s is external, but no node that may run the service has it: run "ovnd volume create %[1]s" on one, or correct the name`, p.name)
		case len(p.lack) == 0 || w.before != nil: // no task would start on a node that is known to lack it, or the service has run
			warning = fmt.Sprintf("external volume %s is not checked, because node %s cannot be asked: %v", p.name, Hostname(p.mute[0]), c.answers[p.mute[0].ID].Err)
		default:
			return "", fmt.Errorf(`volume %s is external, but missing on %s, and node %s cannot be asked: %w. If that node has the volume, run "ovnd node update --label-add %s%[1]s %[3]s"`,
				p.name, nodeNames(p.lack), Hostname(p.mute[0]), c.answers[p.mute[0].ID].Err, LabelVolumePrefix)
		}
	}
}

// mayLeave reports whether a task may start on a node without its volume, although another node has that.
func (c *volumeCheck) mayLeave(w *wantedVolume) bool {
	if policy := VolumePolicy(&c.spec.Annotations, &c.spec.Task); policy != "" {
		return policy == label.VolumesAny
	}
	r := c.spec.GetReplicated()
	return !w.ReadOnly && r != nil && r.Replicas > 1 && !w.mentions(".Task.Slot")
}

func nodeNames(nodes []*swarmapi.Node) string {
	names := make([]string, len(nodes))
	for i, n := range nodes {
		names[i] = Hostname(n)
	}
	return someNodes(names)
}
