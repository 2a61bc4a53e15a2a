package workload

import (
	"errors"
	"slices"

	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/node/internal/overlay"
)

// LeaveSwarm is like Leave, but containers that use no network of the swarm keep running. It
// reports whether there are any. The caller must then keep the membership's switch running, and
// call Unplug before it stops that. The next Join connects them again.
func (r *Runner) LeaveSwarm() (kept bool) {
	r.dropMembership()
	for _, t := range r.all() {
		if t.isIndependent() {
			kept = true
		} else {
			t.evict(leftSwarm)
		}
	}
	return kept
}

// isIndependent reports whether the task is a running container without networks of the swarm.
func (t *Task) isIndependent() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	ofSwarm := func(in *networkInterface) bool { return !overlay.IsLocalNetwork(in.NetworkID) }
	return t.owner == ownerContainer && t.state.live() && t.proc.session != nil && !slices.ContainsFunc(t.net.interfaces.attached(), ofSwarm)
}

// Unplug takes the containers that LeaveSwarm has kept off their switch. They keep their addresses.
func (r *Runner) Unplug() {
	for _, t := range r.all() {
		t.mu.Lock()
		if t.state.live() {
			t.ports.close()
			t.warn("remove its devices", t.net.unplugAll())
		}
		t.mu.Unlock()
	}
}

// unplugAll removes the devices. From then on all interfaces count as hotplugged.
func (n *taskNetwork) unplugAll() (err error) {
	for _, in := range n.interfaces {
		n.disconnectDevice(in)
		if !in.Veth && !in.hidden { // the init may keep it open; Replug removes veth pairs
			err = errors.Join(err, sandbox.RemoveInterface(n.proc.init.PID, in.Name))
		}
		in.hotplugged = true
	}
	return errors.Join(err, n.save())
}

// moveTo connects a task that Unplug has disconnected to the switch of m.
func (t *Task) moveTo(m *overlay.Membership) {
	t.mu.Lock()
	switched := t.net.switchMembership(m)
	t.mu.Unlock()
	if switched {
		t.warn("create its devices again", t.Replug())
		t.reopenPorts()
	}
}

// switchMembership reports false if the task has ended, or has this membership already.
func (n *taskNetwork) switchMembership(m *overlay.Membership) bool {
	if !n.state.live() || n.membership == m {
		return false
	}
	n.membership = m
	for _, in := range n.interfaces.attached() {
		n.info.warn("join network "+in.NetworkName, m.Restore(in.attachment.Attachment, n.info.id))
	}
	return true
}

// currentMembership returns the task's membership, for a caller without the mutex.
func (t *Task) currentMembership() *overlay.Membership {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.net.membership
}
