package volumes

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/api/naming"

	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/model"
)

/* The node of a task

A slot that has run returns to its last node, or waits for it. Only a user's label, a move, or the removal of the
volume or of the node ends that tie.

A new slot takes a copy of its volumes that no other slot of its service has: that is how a stack finds its data after
"stack rm", and how two services share a volume. Without such a copy the scheduler chooses, so replicas spread. With
label.VolumesPin the slots of one service share a copy too. */

// A choice says where a task goes. If it is zero, the scheduler chooses.
type choice struct {
	node        *swarmapi.Node
	wait        string // why the task cannot start yet
	isBrief     bool   // that wait ends by itself
	hasFiles    bool   // the slot's files are on that node, although the slot has not run there
	needsSurvey bool
}

func waiting(format string, args ...any) choice { return choice{wait: fmt.Sprintf(format, args...)} }

func (p *volumePlan) choose(t *swarmapi.Task) choice {
	if m := p.moveOf(t); m != nil && m.holdsTasks() {
		return choice{wait: m.describe(p.nodes), isBrief: true}
	}
	if len(p.mounts(t).all) == 0 || p.policies[t.ServiceID] == label.VolumesAny {
		return choice{}
	}
	home := p.homeOf(t)
	if chosen := p.usersChoice(t, home); len(chosen) > 0 {
		c := p.firstAvailable(t, chosen, p.pinned(t))
		c.hasFiles = true
		return c
	}
	if home != nil && obstacle(home, t) == "" && !slices.ContainsFunc(p.pinned(t), func(volume string) bool { return !hasVolume(home, volume) }) {
		return choice{node: home}
	}
	switch {
	case !p.isSurveyed(t):
		return choice{needsSurvey: true}
	case len(p.pinned(t)) == 0:
		return p.placeReader(t)
	case home != nil:
		return p.returnHome(t, home)
	}
	return p.placeNewSlot(t)
}

// sharesCopy reports whether the slots of a task's service use the same copy of a volume.
func (p *volumePlan) sharesCopy(t *swarmapi.Task) bool {
	return p.policies[t.ServiceID] == label.VolumesPin
}

// hasSiblings reports whether another slot of a task's service mounts a volume.
func (p *volumePlan) hasSiblings(t *swarmapi.Task, volume string) bool {
	return len(p.namedBy[serviceVolume{t.ServiceID, volume}]) > 1
}

// isFree reports whether a node's copy of a volume is not that of another slot of the task's service, here or
// after a move.
func (p *volumePlan) isFree(t *swarmapi.Task, n *swarmapi.Node, volume string) bool {
	return p.sharesCopy(t) || !p.isMoving(n, volume) && !slices.ContainsFunc(p.users[model.VolumeAt{NodeID: n.ID, Name: volume}], func(other *swarmapi.Task) bool {
		return other.ServiceID == t.ServiceID && other.Slot != t.Slot
	})
}

// usersChoice returns the nodes to which a user's label sends a slot from its home. Among replicas that each have a copy
// of their own, the label is for the one that cannot run. home may be nil.
func (p *volumePlan) usersChoice(t *swarmapi.Task, home *swarmapi.Node) []*swarmapi.Node {
	if home == nil || isUsersChoice(home, p.pinned(t)) {
		return nil
	}
	return p.nodesWhere(func(n *swarmapi.Node) bool {
		return slices.ContainsFunc(p.pinned(t), func(volume string) bool {
			return labelRank(n, volume) == rankChosen &&
				(p.sharesCopy(t) || p.isFree(t, n, volume) && misfit(n, t) == "" && (!p.hasSiblings(t, volume) || obstacle(home, t) != ""))
		})
	})
}

// returnHome places a slot whose last node cannot take it now, or lacks a volume that the service has gained.
func (p *volumePlan) returnHome(t *swarmapi.Task, home *swarmapi.Node) choice {
	offers := p.offers(t, p.pinned(t))
	if obstacle(home, t) != "" && !p.sharesCopy(t) {
		for _, o := range offers { // the user has made the volumes directories of the machines, which may share them
			if o.withOptions == len(p.pinned(t)) && obstacle(o.node, t) == "" {
				return choice{node: o.node, hasFiles: true}
			}
		}
	}
	if c, ok := p.awaitMissing(t, offers); ok {
		return c
	}
	for _, volume := range requiredVolumes(offers) {
		if obstacle(home, t) == "" && p.copyOn(t, home, volume).rank == rankNone && (p.sharesCopy(t) || !p.hasSiblings(t, volume)) {
			return p.apart(t)
		}
	}
	return p.firstAvailable(t, []*swarmapi.Node{home}, p.pinned(t))
}

// placeReader sends a task that only reads its volumes to a node that has them, but never lets it wait.
func (p *volumePlan) placeReader(t *swarmapi.Task) choice {
	for _, o := range p.offers(t, p.mounts(t).all) {
		if obstacle(o.node, t) == "" && p.hasRoom(o.node, t) {
			return choice{node: o.node}
		}
	}
	return choice{}
}

func (p *volumePlan) placeNewSlot(t *swarmapi.Task) choice {
	for _, volume := range p.pinned(t) {
		if first := p.creating[volume]; first != nil && (first.ServiceID != t.ServiceID || p.sharesCopy(t)) {
			return choice{wait: fmt.Sprintf("waiting for task %s, which creates volume %s", naming.Task(first), volume), isBrief: true}
		}
	}
	offers := p.offers(t, p.pinned(t))
	if c, ok := p.awaitMissing(t, offers); ok {
		return c
	}
	if c, ok := p.awaitSpares(t, offers); ok {
		return c
	}
	required := requiredVolumes(offers)
	offers = slices.DeleteFunc(offers, func(o offer) bool {
		lacksOne := slices.ContainsFunc(required, func(volume string) bool { return p.copyOn(t, o.node, volume).rank == rankNone })
		return lacksOne || o.need == needNone && obstacle(o.node, t) != "" || o.need < needRequired && (misfit(o.node, t) != "" || !p.hasRoom(o.node, t))
	})
	switch {
	case len(offers) > 0:
		return p.takeBest(t, offers)
	case len(required) > 0:
		return p.apart(t)
	}
	return p.awaitOwnNode(t)
}

// takeBest chooses among the offers of the highest rank.
func (p *volumePlan) takeBest(t *swarmapi.Task, offers []offer) choice {
	var nodes, fitting []*swarmapi.Node
	best := offers[0]
	for _, o := range offers {
		if o.rank != best.rank {
			break
		}
		if nodes = append(nodes, o.node); misfit(o.node, t) == "" {
			fitting = append(fitting, o.node)
		}
	}
	slots := len(p.namedBy[serviceVolume{t.ServiceID, best.volumes[0]}])
	if best.rank == rankOlder && len(fitting) > slots && (slots == 1 || p.sharesCopy(t)) {
		return waiting(`nodes %s each have a volume %s: compare them with "ovnd volume ls", and choose one with "ovnd node update --label-add %s%s NODE"`,
			hostnames(fitting), strings.Join(best.volumes, ", "), spec.LabelVolumePrefix, best.volumes[0])
	}
	if len(fitting) > 0 {
		nodes = fitting
	}
	c := p.firstAvailable(t, nodes, best.volumes)
	isRestored := slices.ContainsFunc(best.volumes, func(volume string) bool { return labelOf(c.node, volume) == valueRestored })
	if isRestored && (c.wait != "" || p.isFull(c.node, t)) {
		return p.deliver(t, c.node, nil)
	}
	c.hasFiles = isRestored || best.rank == rankChosen
	return c
}

// firstAvailable returns the first node that can take a task now. If no node can, the task waits for nodes[0].
func (p *volumePlan) firstAvailable(t *swarmapi.Task, nodes []*swarmapi.Node, volumes []string) choice {
	for _, n := range nodes {
		if obstacle(n, t) == "" {
			return choice{node: n}
		}
	}
	n := nodes[0]
	return choice{node: n, wait: fmt.Sprintf("waiting for node %s, which has volume %s: %s%s",
		spec.Hostname(n), strings.Join(volumes, ", "), obstacle(n, t), p.remedies(n, t, volumes))}
}

func (p *volumePlan) apart(t *swarmapi.Task) choice {
	return waiting(`no node has all of the volumes %s: "ovnd volume ls" shows where they are, and "ovnd volume move NAME NODE" brings them together`,
		strings.Join(p.pinned(t), ", "))
}

// awaitOwnNode keeps the member of a cluster whose node was removed from joining another member, if each had a node of its
// own. Users remove a lost node before they add its replacement, and the member would stay where it has started.
func (p *volumePlan) awaitOwnNode(t *swarmapi.Task) choice {
	service := p.stable[t.ServiceID]
	lost, name := lastNodeOf(t)
	if service == nil || service.Replicas < 2 || lost == "" || p.node(lost) != nil {
		return choice{}
	}
	for _, other := range p.tasks {
		if other.ServiceID == t.ServiceID && other.Slot != t.Slot && isWanted(other) && ranLastOn(other) == lost && other.NodeID == "" {
			return choice{}
		}
	}
	for _, n := range p.nodes {
		switch members := p.siblingsOn(n, t); {
		case members > 1:
			return choice{}
		case members == 0 && obstacle(n, t) == "" && p.hasRoom(n, t) && !isEphemeral(n):
			return choice{node: n}
		}
	}
	return waiting(`waiting for a node without another member, because node %s was removed: add one, or share a node with "ovnd node update --label-add %s%s NODE"`,
		name, spec.LabelVolumePrefix, p.pinned(t)[0])
}

// A need says what a slot loses if it does not go to a copy.
type need int

const (
	needNone     need = iota // nothing: the copy is empty, or left from a scale-down
	needShared               // files that another service, a user or an earlier job keeps, perhaps under the same name only by chance
	needRequired             // its data
)

// A volumeCopy is what a node's copy of a volume means for a task.
type volumeCopy struct {
	rank rank
	need need
	// As the node says. It is zero if the node has not answered.
	model.NodeVolume
}

func (p *volumePlan) copyOn(t *swarmapi.Task, n *swarmapi.Node, volume string) volumeCopy {
	at := model.VolumeAt{NodeID: n.ID, Name: volume}
	c := volumeCopy{rank: labelRank(n, volume), need: needRequired, NodeVolume: p.surveys[t.ID].find(at)}
	if c.rank == rankNone && c.Name != "" && !p.isSetAside(n, volume) {
		c.rank = rankFound
	}
	writers := slices.DeleteFunc(p.writers(n, volume), func(other *swarmapi.Task) bool { return slotOf(other) == slotOf(t) })
	if len(writers) > 0 { // they may not have started yet
		c.rank = max(c.rank, rankUsed)
	}
	switch {
	case c.rank == rankChosen, p.sharesCopy(t) && c.rank > rankFound:
	case c.rank == rankFound && c.Size == 0 && len(c.Options) == 0, c.rank < rankUsed && p.hasSiblings(t, volume):
		c.need = needNone
	case len(writers) > 0, len(c.Options) > 0, t.JobIteration != nil, c.rank == rankFound && (len(c.Tasks) > 0 || !c.OfService):
		c.need = needShared
	}
	return c
}

// An offer is a node with free copies of a task's volumes. Its rank and need are the highest of those copies.
type offer struct {
	node        *swarmapi.Node
	volumes     []string
	copies      []volumeCopy // of these volumes
	rank        rank
	need        need
	withOptions int // how many of the copies have options
	lastUsed    time.Time
	siblings    int
}

// offers returns the nodes that have free copies of some volumes, the best first.
func (p *volumePlan) offers(t *swarmapi.Task, volumes []string) (offers []offer) {
	for _, n := range p.nodes {
		o := offer{node: n, siblings: p.siblingsOn(n, t)}
		for _, volume := range volumes {
			if !p.isFree(t, n, volume) {
				continue
			}
			if c := p.copyOn(t, n, volume); c.rank > rankNone {
				o.add(volume, c)
			}
		}
		if len(o.volumes) > 0 {
			offers = append(offers, o)
		}
	}
	slices.SortStableFunc(offers, func(a, b offer) int {
		return cmp.Or(cmp.Compare(b.rank, a.rank), cmp.Compare(len(b.volumes), len(a.volumes)), cmp.Compare(b.need, a.need),
			cmp.Compare(a.siblings, b.siblings), b.lastUsed.Compare(a.lastUsed), compareEphemeral(a.node, b.node))
	})
	return offers
}

func (o *offer) add(volume string, c volumeCopy) {
	o.volumes, o.copies = append(o.volumes, volume), append(o.copies, c)
	o.rank, o.need = max(o.rank, c.rank), max(o.need, c.need)
	if len(c.Options) > 0 {
		o.withOptions++
	}
	if c.LastUsed.After(o.lastUsed) {
		o.lastUsed = c.LastUsed
	}
}

// requiredVolumes returns the volumes whose best free copy has a slot's data.
func requiredVolumes(offers []offer) (required []string) {
	best := make(map[string]volumeCopy)
	for _, o := range offers {
		for i, volume := range o.volumes {
			if o.copies[i].rank > best[volume].rank {
				best[volume] = o.copies[i]
			}
		}
	}
	for volume, c := range best {
		if c.need == needRequired {
			required = append(required, volume)
		}
	}
	return required
}

// siblingsOn counts the other slots of a task's service on a node.
func (p *volumePlan) siblingsOn(n *swarmapi.Node, t *swarmapi.Task) int {
	slots := p.slotsOn[serviceOn{t.ServiceID, n.ID}]
	if slots[t.Slot] {
		return len(slots) - 1
	}
	return len(slots)
}

// isFull reports whether the service's limit of replicas for each node keeps a task from a node.
func (p *volumePlan) isFull(n *swarmapi.Node, t *swarmapi.Task) bool {
	limit := placementOf(t).MaxReplicas
	return limit > 0 && uint64(p.siblingsOn(n, t)) >= limit
}
