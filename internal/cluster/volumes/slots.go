package volumes

import (
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/protobuf/ptypes"

	"github.com/ovnd/ovnd/internal/label"
)

// Addrs has the addresses of a stable slot, by the ID of their network.
type Addrs map[string]netip.Addr

// isStable reports whether a task was created for a stable slot.
func isStable(t *swarmapi.Task) bool {
	return t.Slot > 0 && t.JobIteration == nil && label.StableSlots.Of(t.ServiceAnnotations.Labels)
}

// SlotAddrs returns the addresses that a released task requests from the allocator.
func SlotAddrs(t *swarmapi.Task) Addrs {
	addrs := make(Addrs)
	for _, mark := range marks(t, markAddr) {
		network, text, _ := strings.Cut(mark, " ")
		if addr, err := netip.ParseAddr(text); err == nil {
			addrs[network] = addr
		}
	}
	return addrs
}

func setSlotAddrs(t *swarmapi.Task, addrs Addrs) {
	values := make([]string, 0, len(addrs))
	for _, network := range slices.Sorted(maps.Keys(addrs)) {
		values = append(values, network+" "+addrs[network].String())
	}
	setMarks(t, markAddr, values...)
}

// MarkDisplaced records that the successor of a task in a stable slot gets the slot's addresses, although the task's
// node has not reported its end.
func MarkDisplaced(t *swarmapi.Task) { setMarks(t, markDisplaced, "true") }

// IsDisplaced reports whether [MarkDisplaced] has marked a task.
func IsDisplaced(t *swarmapi.Task) bool { return len(marks(t, markDisplaced)) > 0 }

// findOccupants returns the tasks that the new tasks of stable slots wait for. A node that is down cannot report the
// end of its tasks, so those do not count.
func (p *volumePlan) findOccupants() map[slotKey]*swarmapi.Task {
	occupants := make(map[slotKey]*swarmapi.Task)
	for _, t := range p.tasks {
		if p.stable[t.ServiceID] == nil || t.Status.State < swarmapi.TaskStateAssigned || t.Status.State > swarmapi.TaskStateRunning {
			continue
		}
		if n := p.node(t.NodeID); n != nil && n.Status.State != swarmapi.NodeStatus_DOWN {
			occupants[slotOf(t)] = t
		}
	}
	return occupants
}

// isStranded reports whether a task is no longer wanted, and has no node that would report its end. In a stable slot it
// would keep the addresses from its successor.
func (p *volumePlan) isStranded(t *swarmapi.Task) bool {
	return !isWanted(t) && (IsHeld(t) || t.Status.State <= swarmapi.TaskStatePending && (p.stable[t.ServiceID] != nil || t.NodeID != ""))
}

// endStranded reports the end of a stranded task. Otherwise SwarmKit would delay the start of its successor by a minute.
func (p *volumePlan) endStranded(t *swarmapi.Task) {
	if t.Status.State == swarmapi.TaskStatePending && t.NodeID == "" {
		// If it only ended, it would stay in the scheduler's queue, and take a node from its successor in each round.
		p.deletedTasks = append(p.deletedTasks, t)
	}
	t.Status = swarmapi.TaskStatus{State: swarmapi.TaskStateShutdown, Message: "shutdown", Timestamp: ptypes.MustTimestampProto(time.Now())}
	p.changeTask(t)
}

// isSurplus reports whether a task is in a stable slot above its service's number of replicas.
func (p *volumePlan) isSurplus(t *swarmapi.Task) bool {
	service := p.stable[t.ServiceID]
	return service != nil && t.Slot > service.Replicas
}
