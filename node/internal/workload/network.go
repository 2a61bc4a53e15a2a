package workload

import (
	"net/netip"
	"slices"
	"sync/atomic"

	"github.com/ovnd/ovnd/discovery/resolver"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy/access"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
	"github.com/ovnd/ovnd/node/internal/overlay"
)

// A taskNetwork has a task's interfaces, their ports on the switch and their records in gossip, and the task's resolver.
// Task.mu guards it.
type taskNetwork struct {
	info         *taskInfo
	state        *state       // of the task; the network only reads it
	proc         *taskProcess // the network only reads it
	ns           *namespace
	target       *portTarget
	save         func() error                                    // writes the task's record
	watchQueries func(resolver.Scope) func(string, []netip.Addr) // see taskHealth.watchQueries

	overlay    *overlay.Overlay
	claims     *claims
	nodeNoIPv6 *atomic.Bool
	vethOnly   bool // the node cannot create TUN devices

	membership *overlay.Membership // changes only for a container: see Runner.LeaveSwarm
	box        sandbox.Spec        // without Name and Interfaces: see sandbox
	interfaces interfaceList
	strays     []string // devices that a restored init has, but not its record; Replug removes them
	resolver   taskResolver
	local      localPorts      // of a task without TUN
	standsFor  *access.Service // the service whose place a command takes; nil: none
	// pendingProtocols are those on which a ready task does not listen yet: see Task.serveExcept.
	pendingProtocols directory.Protocols
	defaultNetworks  bool // see [types.AttachRequest]
	foreign          bool // the devices are in a namespace that ovnd did not create
	ownDevice        bool // a sidecar has devices in the node's own network namespace
	directRoute      bool // the networks may lead to the outside themselves: see defaultroute.go
	noIPv6           bool // the task's service has turned IPv6 off, by a label
}

// sandbox returns the task's sandbox with the interfaces that its init knows.
func (n *taskNetwork) sandbox() sandbox.Spec {
	box := n.box
	box.Name, box.Interfaces = n.info.Name(), n.interfaces.ofInit().devices()
	return box
}

// lacksTUN reports whether network stacks in this process stand in for the task's devices.
func (n *taskNetwork) lacksTUN() bool { return n.info.bare && !n.ownDevice }

// retarget leads the ports in host mode to the task's present address.
func (n *taskNetwork) retarget() { n.target.hostAddr.Store(n.interfaces.hostAddr()) }

// leave takes the task off its networks.
func (n *taskNetwork) leave() {
	n.disconnect()
	n.release(n.interfaces.attached())
}

// release tells the node that the task no longer needs the networks of some interfaces.
func (n *taskNetwork) release(list interfaceList) {
	for _, in := range list {
		n.membership.ReleaseFor(in.NetworkID, n.info.id)
	}
}

// releaseClaims frees the task's addresses on the gateway bridge, its ports of the machine and its own device.
func (n *taskNetwork) releaseClaims() {
	n.claims.release(n.interfaces.hiddenAddr(), nil, false)
	n.claims.release(n.interfaces.bridgeAddr(), n.claimedPorts(), n.ownDevice)
}

// hasGateway reports whether the task has a default route, by which it answers any client of a published port.
func (n *taskNetwork) hasGateway() bool { return !n.info.bare && n.interfaces.bridge() != nil }

// canSeeClients reports whether the task can answer the clients of published ports, or at least their stand-ins.
func (n *taskNetwork) canSeeClients() bool {
	routesStandIns := func(in *networkInterface) bool { return slices.Contains(in.Routes, clientaddr.StandIns) }
	return n.hasGateway() || slices.ContainsFunc(n.interfaces, routesStandIns)
}

// routeStandIns lets a new task without a gateway answer stand-ins. A default route would show it the clients' own
// addresses, but programs on internal networks must not believe that they have a way out.
func (n *taskNetwork) routeStandIns() {
	for _, in := range n.interfaces {
		if in.onIngress() {
			in.Routes = []netip.Prefix{clientaddr.StandIns}
		}
	}
}
