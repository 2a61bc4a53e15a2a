package overlay

import (
	"encoding/hex"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// status describes the keys and counts the refused handshakes.
func (s *sealing) status(stats crypto.Stats) *types.Sealing {
	out := &types.Sealing{Error: s.unavailable(), Epochs: []uint64{}, Refusals: map[string]uint64{}}
	for why, n := range stats.Refused {
		out.Refusals[why.String()] = n
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, e := range s.epochs {
		out.Epochs = append(out.Epochs, e.Tag)
	}
	if n := len(out.Epochs); n > 0 {
		out.Primary = out.Epochs[min(1, n-1)]
	}
	out.Revoked = s.roster.Removed()
	return out
}

// unavailable returns why this node can have no session at all, or "".
func (s *sealing) unavailable() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.identityErr != nil:
		return s.identityErr.Error()
	case len(s.epochs) == 0:
		return "this node has no data-plane key of the swarm: it needs to reach a manager once"
	}
	return ""
}

// sessionOf describes the session with a node under one policy.
func (s *sealing) sessionOf(p crypto.PeerStats) types.Session {
	out := types.Session{NodeID: p.Node, Policy: p.Policy.String()}
	i := slices.IndexFunc(p.Sessions, func(s crypto.SessionStats) bool { return s.Established })
	if i < 0 {
		out.Reason = s.reason(p)
		out.Idle = out.Reason == reasonIdle
		return out
	}
	now := p.Sessions[i]
	out.Established, out.Cipher, out.Epoch, out.IP = true, now.Suite.String(), now.Epoch, now.Addr
	out.Age, out.Authenticated = now.Age.Seconds(), now.Heard.Seconds()
	out.RxPackets, out.TxPackets = now.Received, now.Sent
	if st, ok := s.engine.Verified(p.Node); ok {
		out.Key = hex.EncodeToString(st.Static[:])
	}
	return out
}

// refusalTexts tell users why there is no session.
var refusalTexts = map[crypto.Refusal]string{
	crypto.RefusedNoIdentity:  "this node has no certificate",
	crypto.RefusedNoKey:       "this node has no key of the swarm",
	crypto.RefusedNoStaticKey: "the node's key is not known yet",
	crypto.RefusedEpoch:       "the node uses a key of the swarm that this node does not have",
	crypto.RefusedHandshake:   "the node's keys of the swarm differ from this node's",
	crypto.RefusedIdentity:    "the node's certificate is not accepted",
	crypto.RefusedRevoked:     "the node was removed from the swarm",
	crypto.RefusedSuite:       "no cipher that both nodes may use",
	crypto.RefusedChain:       "this node's certificates are too long for a handshake",
}

// reasonIdle is the reason for a missing session that is no fault.
const reasonIdle = "idle: the next packet starts a session"

// reason returns why there is no session with a node.
func (s *sealing) reason(p crypto.PeerStats) string {
	if why := s.unavailable(); why != "" {
		return why
	}
	if p.Resting {
		return reasonIdle
	}
	if words := refusalTexts[p.Failure]; words != "" {
		return words
	}
	switch {
	case p.Failure.String() != "":
		return "refused: " + p.Failure.String()
	case p.Tries > 1:
		return fmt.Sprintf("no answer to %d handshakes", p.Tries)
	case p.Tries == 1 || len(p.Sessions) > 0:
		return "a handshake is under way"
	}
	return reasonIdle
}

// addSessions adds to each peer its node ID and its sessions.
func (s *sealing) addSessions(find func(netip.Addr) *types.PeerState, stats crypto.Stats) {
	nodes := make(map[string]netip.Addr)
	for _, snap := range s.store.Networks() {
		for id, identity := range snap.Identities {
			nodes[id] = identity.VTEP
		}
		for _, docker := range dockerSessions(snap) {
			if p := find(docker.IP); !slices.Contains(p.Sessions, docker) {
				p.Sessions = append(p.Sessions, docker)
			}
		}
	}
	for _, p := range stats.Peers {
		at, known := nodes[p.Node]
		if !known && len(p.Sessions) > 0 {
			at, known = p.Sessions[0].Addr, true
		}
		if !known || !p.Wanted && len(p.Sessions) == 0 {
			continue
		}
		peer := find(at)
		peer.NodeID = p.Node
		if p.Resting && len(p.Sessions) == 0 && s.roster.Upkeep(p.Node) == crypto.OnDemand {
			continue // on plain networks only
		}
		peer.Sessions = append(peer.Sessions, s.sessionOf(p))
	}
}

// dockerSessions explains why there are no sessions with the Docker nodes on an
// encrypted network. A Docker manager lets both kinds of nodes share one.
func dockerSessions(snap *directory.Snapshot) (list []types.Session) {
	if !snap.Encrypted {
		return nil
	}
	for _, addr := range slices.SortedFunc(maps.Keys(snap.Peers), netip.Addr.Compare) {
		if directory.IsDocker(snap.Peers[addr]) {
			list = append(list, types.Session{
				Policy: dataplane.PolicyOf(snap.Cipher).String(), IP: addr,
				Reason: "a Docker node, which cannot decrypt ovnd's packets: use a network without --opt " + directory.OptionEncrypted,
			})
		}
	}
	return list
}

// network describes the state of an encrypted network on this node.
func (s *sealing) network(snap *directory.Snapshot, stats dataplane.Stats) *types.NetworkSealing {
	policy := dataplane.PolicyOf(snap.Cipher)
	out := &types.NetworkSealing{
		Policy: policy.String(), Error: s.unavailable(), Sessions: []types.Session{}, Drops: map[string]uint64{},
	}
	peers := s.engine.Stats().Peers
	for _, id := range slices.Sorted(maps.Keys(snap.Identities)) {
		out.Sessions = append(out.Sessions, s.sessionWith(peers, id, policy))
	}
	out.Sessions = append(out.Sessions, dockerSessions(snap)...)
	for _, n := range stats.Networks {
		if n.ID == snap.ID {
			out.Drops = n.Ledger.Drops
		}
	}
	return out
}

// NetworkSealing describes the state of an encrypted network on this node. It returns nil
// for any other network.
func (m *Membership) NetworkSealing(id string) *types.NetworkSealing {
	snap := m.store.Load(id)
	if snap == nil || !snap.Encrypted {
		return nil
	}
	return m.sealing.network(snap, m.sw.Stats())
}

// Session describes the session with a node on an encrypted network.
func (m *Membership) Session(snap *directory.Snapshot, nodeID string) types.Session {
	return m.sealing.sessionWith(m.sealing.engine.Stats().Peers, nodeID, dataplane.PolicyOf(snap.Cipher))
}

// sessionWith describes the session with a node, which need not be among peers.
func (s *sealing) sessionWith(peers []crypto.PeerStats, nodeID string, policy crypto.Policy) types.Session {
	i := slices.IndexFunc(peers, func(p crypto.PeerStats) bool { return p.Node == nodeID && p.Policy == policy })
	if i < 0 {
		return s.sessionOf(crypto.PeerStats{Node: nodeID, Policy: policy})
	}
	return s.sessionOf(peers[i])
}
