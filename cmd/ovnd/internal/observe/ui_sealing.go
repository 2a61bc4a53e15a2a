package observe

import (
	"slices"
	"strings"

	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/ui"
)

// A sealingSet has the values of [ui.Edge.Sealing] for the parts of a way.
type sealingSet map[string]bool

// summary returns the value for the whole way. It is sealed only if no part is clear or unknown.
func (s sealingSet) summary() string {
	switch {
	case s[types.PacketsMixed], s[types.PacketsClear] && s[types.PacketsSealed]:
		return types.PacketsMixed
	case s[types.PacketsClear]:
		return types.PacketsClear
	}
	for _, value := range []string{ui.SealingUnknown, ui.SealingOutside, types.PacketsSealed, ui.SealingLocal} {
		if s[value] {
			return value
		}
	}
	return ui.SealingUnknown
}

// A location says where an end of flows runs now.
type location struct {
	nodes    []string // IDs; for a guest, of its manager
	networks []string // names; nil if unknown
	guest    bool     // a guest's link is part of the way
}

func (l *location) addNode(id string) {
	if !slices.Contains(l.nodes, id) {
		l.nodes = append(l.nodes, id)
	}
}

// swarmFacts are the inputs of a [sealingMap] that the page does not show.
type swarmFacts struct {
	encrypted map[string]bool // by network name
	services  []swarm.Service // nil on a worker
	// onGuests has the names of the services that also run on a guest or manager, without a task.
	onGuests []string
	// complete is set if onGuests is known.
	complete bool
}

// A sealingMap tells whether the ways between the parties of a swarm are sealed.
type sealingMap struct {
	swarmFacts
	locations map[string]*location // by the name in flows
	managers  []string
	packets   map[[2]string]string // by the IDs of a node and its peer
	known     map[[2]string]string // results, by client and server
}

// sealingOfFlows returns a function that returns the [ui.Edge.Sealing] of a flow. foreign is set if flows may have no
// end on this node.
func sealingOfFlows(st *ui.State, facts swarmFacts, foreign bool) func(*types.Flow) string {
	within := func(*types.Flow) string { return sealingOfWorker(st.Counters.Peers) }
	switch {
	case st.Manager:
		within = newSealingMap(st, facts).ofFlow
	case foreign: // a manager that cannot list the tasks
		within = func(*types.Flow) string { return ui.SealingUnknown }
	}
	return func(f *types.Flow) string {
		if hasOutsideEnd(f) {
			return ui.SealingOutside
		}
		return within(f)
	}
}

// sealingOfWorker judges the flows of a node that does not know where their other end runs.
func sealingOfWorker(peers []types.PeerCounters) string {
	unsealed := func(p types.PeerCounters) bool { return p.Packets != types.PacketsSealed }
	if len(peers) == 0 || slices.ContainsFunc(peers, unsealed) {
		return ui.SealingUnknown
	}
	return types.PacketsSealed
}

func newSealingMap(st *ui.State, facts swarmFacts) *sealingMap {
	m := &sealingMap{
		swarmFacts: facts, locations: make(map[string]*location),
		packets: make(map[[2]string]string), known: make(map[[2]string]string),
	}
	idByIP := make(map[string]string)
	for _, n := range st.Nodes {
		idByIP[n.IP] = n.ID
		m.locate(types.FlowNode + ":" + n.Name).addNode(n.ID)
		if n.Role != string(swarm.NodeRoleWorker) {
			m.managers = append(m.managers, n.ID)
		}
	}
	for id, c := range countersByNode(&st.Counters) {
		m.addPeers(id, c.Peers, idByIP)
		m.addClients(id, c)
	}
	m.addServices(st)
	return m
}

func (m *sealingMap) locate(name string) *location {
	if m.locations[name] == nil {
		m.locations[name] = &location{}
	}
	return m.locations[name]
}

func (m *sealingMap) addPeers(nodeID string, peers []types.PeerCounters, idByIP map[string]string) {
	for _, p := range peers {
		if p.NodeID == "" { // one of Docker's
			p.NodeID = idByIP[p.IP.String()]
		}
		m.packets[[2]string{nodeID, p.NodeID}] = p.Packets
	}
}

// addClients adds the containers and guests of a node.
func (m *sealingMap) addClients(nodeID string, c *types.Counters) {
	for _, t := range c.Tasks {
		if t.ServiceID != "" {
			continue
		}
		l := m.locate(types.FlowContainer + ":" + t.Name)
		l.addNode(nodeID)
		l.networks = append(l.networks, networksOf(t)...)
	}
	if c.Guests == nil {
		return
	}
	for _, g := range c.Guests.Connected {
		l := m.locate(types.FlowGuest + ":" + g.Name)
		l.addNode(nodeID)
		l.networks, l.guest = append(l.networks, g.Networks...), true
	}
}

func (m *sealingMap) addServices(st *ui.State) {
	byID := make(map[string]*location)
	for _, s := range st.Services {
		byID[s.ID] = m.locate(s.Name)
		byID[s.ID].networks = s.Networks
	}
	for _, t := range st.Tasks {
		if l := byID[t.ServiceID]; l != nil && t.NodeID != "" {
			l.addNode(t.NodeID)
		}
	}
	for _, name := range m.onGuests {
		l := m.locate(name)
		l.guest = true
		for _, id := range m.managers {
			l.addNode(id)
		}
	}
}

func (m *sealingMap) ofFlow(f *types.Flow) string {
	key := [2]string{f.From, f.To}
	if m.known[key] == "" {
		m.known[key] = m.between(m.locationOf(f.From), m.locationOf(f.To))
	}
	return m.known[key]
}

// locationOf returns where a party runs. A guest that is not connected may use any manager.
func (m *sealingMap) locationOf(name string) *location {
	if m.locations[name] == nil && strings.HasPrefix(name, types.FlowGuest+":") {
		return &location{nodes: m.managers, guest: true}
	}
	return m.locate(name)
}

// between judges the ways from every node of a client to every node of a server.
func (m *sealingMap) between(client, server *location) string {
	if !m.complete || len(client.nodes) == 0 || len(server.nodes) == 0 {
		return ui.SealingUnknown
	}
	networks := m.sharedNetworks(client, server)
	ways := sealingSet{types.PacketsSealed: client.guest || server.guest}
	for _, a := range client.nodes {
		for _, b := range server.nodes {
			ways[m.betweenNodes(a, b, networks)] = true
		}
	}
	return ways.summary()
}

// sharedNetworks judges two ends by their networks alone: sealed if all that they share are encrypted, clear if
// none is, and else partly clear.
func (m *sealingMap) sharedNetworks(client, server *location) string {
	var encrypted, plain bool
	for _, name := range server.networks {
		if slices.Contains(client.networks, name) {
			encrypted = encrypted || m.encrypted[name]
			plain = plain || !m.encrypted[name]
		}
	}
	switch {
	case encrypted == plain:
		return types.PacketsMixed
	case encrypted:
		return types.PacketsSealed
	}
	return types.PacketsClear
}

// betweenNodes judges the way between two nodes. networks is the result of sharedNetworks.
func (m *sealingMap) betweenNodes(a, b, networks string) string {
	there, back := m.packets[[2]string{a, b}], m.packets[[2]string{b, a}]
	switch {
	case a == b:
		return ui.SealingLocal
	case networks == types.PacketsSealed, there == types.PacketsSealed && back == types.PacketsSealed:
		return types.PacketsSealed
	case there == types.PacketsClear, back == types.PacketsClear:
		return types.PacketsClear
	case there == types.PacketsMixed, back == types.PacketsMixed: // they seal no plain network of the user's
		return networks
	}
	return ui.SealingUnknown
}
