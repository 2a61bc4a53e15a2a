package overlay

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/moby/moby/api/types/network"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/discovery"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/host/netmon"
	"github.com/ovnd/ovnd/internal/host/subnets"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/nattraversal/relay"
	"github.com/ovnd/ovnd/internal/tcp/httpconnect"
	"github.com/ovnd/ovnd/node/config"
)

const (
	// maxNamed limits the nodes that one warning names.
	maxNamed = 3
	// recentDrops is how long drops at the relay cause a warning.
	recentDrops = time.Minute
)

// A health collects the warnings of a membership.
type health struct {
	*Membership
	names map[netip.Addr]string
	links []relay.Link
	found []types.Warning
}

// Warnings returns what is wrong with this node now, errors first. It waits for no other node.
func (m *Membership) Warnings() []types.Warning {
	h := health{Membership: m, names: m.announcedHostnames(), links: m.traverse.relay.Links(), found: []types.Warning{}}
	h.checkConnection()
	h.checkIdentity()
	h.checkOldNodes()
	h.checkPeers()
	h.checkVXLAN()
	h.checkExposed()
	h.checkRelay()
	h.checkRules()
	h.checkFlowLog()
	h.checkNetworks()
	slices.SortStableFunc(h.found, func(a, b types.Warning) int { return cmp.Compare(a.Level, b.Level) })
	return h.found
}

func (h *health) add(code, level, cause, remedy string) {
	h.found = append(h.found, types.Warning{Code: code, Level: level, Cause: cause, Remedy: remedy})
}

// checkConnection checks the way to the managers, and that gossip has found other nodes.
func (h *health) checkConnection() {
	control, managers := h.overlay.Swarm, h.overlay.Swarm.Remotes()
	gossip := h.disc.Status()
	alone := len(managers) > 0 && !slices.ContainsFunc(gossip.Nodes, func(n discovery.Node) bool { return n.Name != gossip.Name })
	level := types.LevelWarning
	if alone {
		level = types.LevelError
	}
	if err := httpconnect.Refusal(); err != nil {
		h.add(types.WarnProxyPassword, level, "The proxy refuses the password", `Correct HTTPS_PROXY and run "ovnd up" again`)
	}
	switch {
	case h.checkCertificate():
	case !h.addrs[0].IsLoopback() && len(netmon.Addrs()) == 0:
		h.add(types.WarnNoNetwork, level, "This machine has no network", "The node connects by itself when there is one")
	case needsRejoin(control.ManagerError()):
		h.add(types.WarnNoManager, level, "The managers do not accept this node: "+control.ManagerError().Error(),
			`If the managers have removed this node, or were restored from a backup that is older than this node or the swarm's CA, run `+
				`"ovnd swarm leave --force", then "ovnd swarm join --token TOKEN HOST:PORT". The volumes stay`)
	case managerSays(control, "electing a leader"):
		h.add(types.WarnNoManager, level, "The managers are electing a leader",
			`Wait: that usually takes a few seconds, and running tasks go on. If it lasts for minutes on all managers, run "ovnd swarm init --force-new-cluster" on one of them`)
	case managerSays(control, "does not have a leader"):
		h.add(types.WarnNoManager, level, "The swarm has no leader, because half of its managers or more do not answer",
			`Start those managers, or repair the network between them. If they are lost for good, run "ovnd swarm init --force-new-cluster" on one of the others`)
	case control.ManagerError() != nil && len(managers) > 0:
		h.add(types.WarnNoManager, level, "No manager answers: "+h.managerFailure(),
			`Check that a manager runs, and that no login page or missing HTTPS_PROXY blocks the connection. If the manager has moved: "ovnd up --join TOKEN HOST:PORT"`)
	case alone:
		h.add(types.WarnNoPeers, level, "This node is not connected to any other node, so no name resolves: "+h.managerFailure(), h.aloneRemedy())
	}
}

// managerSays reports whether a manager has refused the session with a text. gRPC does not pass on the error's type.
func managerSays(control Control, text string) bool {
	err := control.ManagerError()
	return err != nil && strings.Contains(err.Error(), text)
}

// needsRejoin reports whether a session has failed because the node and the managers do not know each other.
// gRPC passes on only the text.
func needsRejoin(err error) bool {
	return err != nil && slices.ContainsFunc([]string{"node not found", "signed by unknown authority"},
		func(text string) bool { return strings.Contains(err.Error(), text) })
}

// managerFailure says why the connections to managers fail.
func (h *health) managerFailure() string {
	for _, l := range h.links {
		if l.Manager && !l.Connected && l.Err != nil {
			first, _, _ := strings.Cut(l.Err.Error(), "; dial tcp") // the next one is the gossip port
			return first
		}
	}
	if err := h.overlay.Swarm.ManagerError(); err != nil {
		return err.Error()
	}
	return "gossip is still connecting"
}

func (h *health) aloneRemedy() string {
	current := slices.ContainsFunc(h.links, func(l relay.Link) bool { return l.Manager && l.Connected })
	unsupported := slices.ContainsFunc(h.links, func(l relay.Link) bool { return l.Manager && l.Unsupported() })
	if unsupported && !current {
		return fmt.Sprintf("Open TCP and UDP %d of the managers, or run ovnd instead of Docker there", config.DefaultGossipPort)
	}
	return "Check that a manager runs and that this network lets the connection out; the node keeps trying"
}

// checkIdentity reports copies of a state directory, and a manager that was restored after its removal.
func (h *health) checkIdentity() {
	if !h.overlay.Swarm.HasWorkerRole() && h.IsRemoved(h.overlay.Swarm.NodeID()) {
		h.add(types.WarnRemoved, types.LevelError, "The other nodes exchange no packets with this manager, because it was removed from the swarm",
			`Promote another node. On that node, run "ovnd node demote" and "ovnd node rm --force" for this manager. Then join this machine again`)
	}
	const remedy = `On the machine with the copied state directory run "ovnd down", delete that directory, and join again`
	if slices.ContainsFunc(h.links, func(l relay.Link) bool { return l.Duplicate }) {
		h.add(types.WarnDuplicate, types.LevelError, "Another machine uses this node's identity: one of the two is a clone", remedy)
	}
	for _, id := range h.traverse.relay.Clones() {
		h.add(types.WarnDuplicate, types.LevelWarning, "Two machines use the identity of node "+id, remedy)
	}
}

// checkPeers reports blocked ports, and peers to which no path can lead.
func (h *health) checkPeers() {
	if peers := h.traverse.blockedPeers(); len(peers) > 0 {
		port := h.sw.PeerPort()
		h.add(types.WarnDataBlocked, types.LevelWarning, fmt.Sprintf("UDP %d to %s is blocked: packets go via TCP", port, h.list(peers)),
			fmt.Sprintf("For full speed, open UDP %d on that node, and allow it outbound on this machine", port))
	}
	if peers := h.disc.BlockedPeers(); len(peers) > 0 {
		h.add(types.WarnGossipBlocked, types.LevelWarning, fmt.Sprintf("UDP %d from %s is blocked: gossip goes via a relay", config.DefaultGossipPort, h.list(peers)),
			fmt.Sprintf("Open TCP and UDP %d between the nodes, so that they do not depend on a manager", config.DefaultGossipPort))
	}
	if peers := h.unreachablePeers(); len(peers) > 0 && h.Roams() {
		h.add(types.WarnPeerUnreachable, types.LevelWarning, "No packets reach "+h.list(peers)+": Docker's nodes and external devices reach no node behind NAT or a firewall",
			fmt.Sprintf("Let TCP and UDP %d and UDP %d in to this machine, or run this version of ovnd there", config.DefaultGossipPort, h.sw.PeerPort()))
	}
}

// unreachablePeers returns the VTEPs to which no path through NAT can lead.
func (h *health) unreachablePeers() (peers []netip.Addr) {
	networks := h.store.Networks()
	for _, n := range h.disc.Status().Nodes {
		// Of other nodes only the identity has not arrived yet.
		if n.Legacy && !encap.IsNodeAddr(n.Addr) && unreachable(networks, n.Addr) != "" {
			peers = append(peers, n.Addr)
		}
	}
	for _, snap := range networks {
		for _, v := range snap.StaticVTEPs {
			peers = append(peers, v.VTEP)
		}
	}
	slices.SortFunc(peers, netip.Addr.Compare)
	return slices.Compact(peers)
}

// list names the first nodes of a list.
func (h *health) list(peers []netip.Addr) string {
	names := make([]string, len(peers))
	for i, addr := range peers {
		names[i] = cmp.Or(h.names[addr], addr.String())
	}
	slices.Sort(names)
	if len(names) > maxNamed {
		return strings.Join(names[:maxNamed], ", ") + " and others"
	}
	return strings.Join(names, ", ")
}

// checkRelay reports that no node relays for this one, or that this one cannot keep up.
func (h *health) checkRelay() {
	connected := slices.DeleteFunc(slices.Clone(h.links), func(l relay.Link) bool { return !l.Connected })
	if h.Roams() && len(connected) > 0 && !slices.ContainsFunc(connected, func(l relay.Link) bool { return l.Serves }) {
		h.add(types.WarnNoRelay, types.LevelWarning, "No node relays for this one, so other nodes behind NAT cannot reach this node", `On a manager, run "ovnd down" and "ovnd up --no-relay=false"`)
	}
	if h.traverse.relay.Overloaded(recentDrops) {
		h.add(types.WarnRelayDrops, types.LevelWarning, "The relay of this node drops packets, because they arrive faster than a TCP connection carries them",
			fmt.Sprintf(`Let UDP %d through to the nodes that "ovnd status" shows as relayed`, h.sw.PeerPort()))
	}
}

// checkOverlaps reports networks that hide routes of the machine from its sandboxes.
func (h *health) checkOverlaps() {
	routes, _ := netmon.MachineRoutes() // without them no overlap is known
	for _, snap := range h.store.Networks() {
		subnet, route, ok := overlap(snap, routes, h.vtep)
		if !ok {
			continue
		}
		remedy := `If they need those addresses, remove the network and create it again, with "ovnd network create --subnet" if it gets the same subnet`
		if snap.Name == network.NetworkBridge {
			remedy = `If they need those addresses, move them to a network from "ovnd network create": this network cannot be removed`
		}
		h.add(types.WarnSubnetOverlap, types.LevelWarning,
			fmt.Sprintf("Network %s (%s) overlaps this machine's %s: programs on that network do not reach those addresses outside", snap.Name, subnet, route), remedy)
	}
	h.checkBridgeOverlap(routes)
}

// checkBridgeOverlap reports a gateway bridge that hides a route of the machine. It does so from all sandboxes.
func (h *health) checkBridgeOverlap(routes []netip.Prefix) {
	hidden := subnets.Hidden(h.bridge.subnet, routes)
	if len(hidden) == 0 {
		return
	}
	remedy := `If they need those addresses, restart the node, which then chooses another subnet: "ovnd down", then "ovnd up"`
	if next := subnets.Choose(subnets.ForGateway(), h.overlay.Local.subnets(), routes); overlapsAny(next, routes) {
		remedy = "No other subnet is free. If they need those addresses, remove an unneeded route of this machine to free a subnet"
	}
	h.add(types.WarnSubnetOverlap, types.LevelWarning,
		fmt.Sprintf("The gateway bridge (%s) overlaps this machine's %s: tasks and containers do not reach those addresses outside", h.bridge.subnet, hidden[0]), remedy)
}

// checkNetworks reports faults of this node's networks, keys and published ports.
func (h *health) checkNetworks() {
	h.checkOverlaps()
	h.checkMulticast()
	h.checkClientAddresses()
	encrypted := slices.ContainsFunc(h.store.Networks(), func(snap *directory.Snapshot) bool { return snap.Encrypted })
	needsKeys := encrypted || h.Roams() || h.sealsPlain()
	if s := h.sealing.status(h.sealing.engine.Stats()); s.Error != "" && needsKeys {
		h.add(types.WarnNoKeys, types.LevelError, "No packets can be encrypted: "+s.Error, "The node needs to reach a manager once")
	}
	var st types.Status
	addPublished(&st, h.ingress())
	closed := make(map[string]int) // by service: a range gets no warning for each of its ports
	for _, p := range st.Published {
		if p.Error != "" {
			closed[p.Service]++
		}
	}
	for _, p := range st.Published {
		if p.Error == "" || closed[p.Service] == 0 {
			continue
		}
		cause := fmt.Sprintf("Port %d/%s of service %s is not open on this node: %s", p.Port, p.Protocol, p.Service, p.Error)
		if more := closed[p.Service] - 1; more > 0 {
			cause += fmt.Sprintf(". %d more of its ports are not open", more)
		}
		delete(closed, p.Service)
		h.add(types.WarnPortNotOpen, types.LevelWarning, cause, "Free the port, or publish another one")
	}
}

// relayState returns the relay's connections and counters.
func (m *Membership) relayState(names map[netip.Addr]string) *types.RelayState {
	s := m.traverse.relay.Stats()
	state := &types.RelayState{Via: []string{}, Clients: s.Connections, Sent: s.Sent, Received: s.Received, Forwarded: s.Forwarded, Drops: map[string]uint64{
		"no_route": s.Dropped.NoRoute, "expired": s.Dropped.Expired, "queue_full": s.Dropped.QueueFull, "memory": s.Dropped.Memory,
		"closed": s.Dropped.Closed, "invalid": s.Dropped.Invalid, "clone": s.Dropped.Clone,
	}}
	maps.DeleteFunc(state.Drops, func(_ string, n uint64) bool { return n == 0 })
	for _, l := range m.traverse.relay.Links() {
		if l.Connected {
			state.Via = append(state.Via, fmt.Sprintf("%s (%s)", cmp.Or(names[l.Server], l.Server.String()), l.Target))
		}
	}
	return state
}
