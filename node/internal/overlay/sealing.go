package overlay

import (
	"cmp"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/discovery"
	"github.com/ovnd/ovnd/discovery/roster"
	"github.com/ovnd/ovnd/internal/cluster"
	"github.com/ovnd/ovnd/internal/disk/jsonfile"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// sealing manages the encryption of a membership's networks: the node's identity, the
// swarm's data-plane keys and the sessions with other nodes. While one of them is
// missing, packets of encrypted networks are dropped, never sent in clear text.
type sealing struct {
	log    *slog.Logger
	store  *directory.Store
	file   string // of the data-plane keys
	keys   *crypto.Keys
	engine *crypto.Engine
	sw     *dataplane.Switch
	disc   *discovery.Discovery
	roster *roster.Roster
	// disconnect closes the relay's connections with removed nodes.
	disconnect func(nodeIDs ...string)

	identity atomic.Pointer[crypto.Identity] // nil: no credentials yet

	// Only the goroutine that runs the membership uses these.
	revoked     map[string]time.Time         // nodes that the managers have removed, with the end of their certificates
	dockerNames map[string]time.Time         // the same for the gossip names of removed Docker nodes
	signed      map[string]crypto.Revocation // by this node, for nodes in revoked
	credentials *crypto.Credentials          // the swarm's latest

	mu          sync.Mutex
	identityErr error           // why there is no identity
	epochs      []savedEpoch    // oldest first
	warned      map[string]bool // IDs of networks with a Docker node that the log has named
}

// A savedEpoch is one of the swarm's data-plane keys. The node saves them so that it
// can start without a manager.
type savedEpoch struct {
	Tag uint64 `json:"tag"` // Lamport time at which a manager created it
	Key []byte `json:"key"` // 16 bytes
}

// newSealing generates the node's keys for this run. Sessions begin after connect,
// when the engine runs.
func (o *Overlay) newSealing() (*sealing, error) {
	keys, err := crypto.NewKeys()
	if err != nil {
		return nil, fmt.Errorf("encrypted networks: %w", err)
	}
	s := &sealing{
		log: o.log, store: o.Store, file: filepath.Join(o.gossipDir(), "sealing.json"), keys: keys,
		signed: make(map[string]crypto.Revocation), warned: make(map[string]bool), disconnect: func(...string) {},
	}
	s.engine, err = crypto.New(crypto.Config{
		Identity: s.identity.Load,
		Send:     func(to netip.Addr, b []byte) { s.sw.SendControl(to, b) },
		Changed:  func(string) { s.sw.SessionsChanged() },
		Log:      o.log,
	})
	s.roster = roster.New(s.engine, o.Store)
	return s, err
}

// connect connects the sessions to the switch, which carries their packets, and to
// discovery, which knows the other nodes. It loads the keys of the last run.
func (s *sealing) connect(sw *dataplane.Switch, disc *discovery.Discovery, credentials func() (crypto.Credentials, error)) {
	s.sw, s.disc = sw, disc
	s.restore()
	cred, err := credentials()
	if err != nil {
		s.setIdentityError(err) // until the swarm sends them
		return
	}
	s.setCredentials(cred)
}

// restore loads the keys of the last run. The swarm's keys replace them later.
func (s *sealing) restore() {
	var saved []savedEpoch
	if err := jsonfile.Load(s.file, &saved); err != nil {
		s.log.Warn("cannot load the swarm's data-plane keys: encrypted networks wait for a manager", "error", err)
		return
	}
	s.useEpochs(saved)
}

// setKeys selects the data-plane keys among the swarm's keys, uses them and saves
// them for the next start.
func (s *sealing) setKeys(keys []cluster.Key) {
	var epochs []savedEpoch
	for _, k := range keys {
		if k.Subsystem == cluster.SubsystemIPsec {
			epochs = append(epochs, savedEpoch{Tag: k.Tag, Key: k.Key})
		}
	}
	if !s.useEpochs(epochs) {
		return
	}
	if err := jsonfile.UpdateCache(s.file, epochs); err != nil {
		s.log.Warn("cannot save the swarm's data-plane keys: after its next start, the node needs a manager", "error", err)
	}
}

// useEpochs reports whether the epochs differ from the current ones, and uses them if
// so. An empty list changes nothing.
func (s *sealing) useEpochs(epochs []savedEpoch) (changed bool) {
	slices.SortFunc(epochs, func(a, b savedEpoch) int { return cmp.Compare(a.Tag, b.Tag) })
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(epochs) == 0 || slices.EqualFunc(s.epochs, epochs, savedEpoch.equal) {
		return false
	}
	s.epochs = epochs
	given := make([]crypto.Epoch, len(epochs))
	for i, e := range epochs {
		given[i] = crypto.Epoch{Tag: e.Tag, Key: e.Key}
	}
	s.engine.SetEpochs(given)
	return true
}

func (e savedEpoch) equal(o savedEpoch) bool { return e.Tag == o.Tag && string(e.Key) == string(o.Key) }

// renewCredentials uses the swarm's latest credentials if they have changed.
func (s *sealing) renewCredentials(cred *crypto.Credentials) {
	if cred == nil || cred == s.credentials {
		return
	}
	s.credentials = cred
	s.setCredentials(*cred)
}

// setCredentials signs the node's keys with its certificate and publishes them.
func (s *sealing) setCredentials(cred crypto.Credentials) {
	id, err := s.keys.Identify(cred)
	if err == nil {
		s.identity.Store(id)
		// Sign revocations again, with the new certificate: nodes that join later could
		// not verify the old one if it has expired or its root was replaced.
		clear(s.signed)
		st := id.Statement()
		err = s.disc.SetIdentity(directory.Identity{
			NodeID: st.NodeID, Static: st.Static, Record: st.Record, Signature: st.Signature,
		}, id.SignEndpoint)
	}
	s.setIdentityError(err)
	if err != nil {
		s.log.Error("this node has no identity for encrypted networks", "error", err)
		return
	}
	s.disc.OnRevocations(func(r crypto.Revocation) (signer string, err error) {
		if signer, err = r.Verify(cred.ClusterID, cred.Roots, s.engine.Today()); err != nil {
			return r.Verify(cred.ClusterID, cred.Roots, time.Now()) // the clock may have been corrected, as for a handshake
		}
		return signer, nil
	}, s.revoke)
	s.signRemovals() // this node may have become a manager
}

func (s *sealing) setIdentityError(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.identityErr = err
}

// setRemoved ends the sessions with nodes that were removed from the swarm, and
// tells the other nodes. Only managers know the list.
func (s *sealing) setRemoved(nodes map[string]time.Time) {
	if len(s.dockerNames) > 0 {
		all := maps.Clone(s.dockerNames)
		maps.Copy(all, nodes)
		nodes = all
	}
	if maps.Equal(nodes, s.revoked) {
		return
	}
	s.revoked = nodes
	s.revoke(slices.Collect(maps.Keys(nodes)))
	s.signRemovals()
}

// dockerRevocationTTL is how long a removed Docker node may still have keys, if the leader does not replace them.
const dockerRevocationTTL = 36 * time.Hour

// RevokeDockerNodes makes the next [Membership.Apply] revoke the gossip names of the Docker nodes at some addresses.
// Docker stores no keys of gossip, so it cannot return under another name. Call it from Apply's goroutine.
func (m *Membership) RevokeDockerNodes(addrs []netip.Addr) {
	if len(addrs) == 0 {
		return
	}
	s := m.sealing
	if s.dockerNames == nil {
		s.dockerNames = make(map[string]time.Time)
	}
	maps.DeleteFunc(s.dockerNames, func(_ string, end time.Time) bool { return time.Now().After(end) })
	for _, n := range m.disc.Status().Nodes {
		if directory.IsDocker(n.Name) && slices.Contains(addrs, n.Addr) {
			s.dockerNames[n.Name] = time.Now().Add(dockerRevocationTTL)
		}
	}
}

// signRemovals publishes the removed nodes if this node is a manager. Other nodes
// accept only a manager's signature.
func (s *sealing) signRemovals() {
	id := s.identity.Load()
	if id == nil || len(s.revoked) == 0 {
		return
	}
	now := time.Now()
	var list []crypto.Revocation
	for _, node := range s.removals() {
		end := s.revoked[node]
		if !end.IsZero() && now.After(end) {
			continue // its certificate has expired
		}
		r, ok := s.signed[node]
		if !ok {
			var err error
			if r, err = crypto.SignRevocation(id.Credentials(), node, now); err != nil {
				s.log.Warn("cannot sign the removal of a node", "node", node, "error", err)
				continue
			}
			s.signed[node] = r
		}
		list = append(list, r)
	}
	if err := s.disc.PublishRevocations(list); err != nil {
		s.log.Error("cannot publish the removal of nodes", "error", err)
	}
}

// removals returns the removed nodes, those with the longest valid certificates
// first: there is a limit to how many are published.
func (s *sealing) removals() []string {
	return slices.SortedFunc(maps.Keys(s.revoked), func(a, b string) int {
		ea, eb := s.revoked[a], s.revoked[b]
		switch {
		case ea.IsZero() && !eb.IsZero(): // its end is unknown
			return -1
		case eb.IsZero() && !ea.IsZero():
			return 1
		}
		return cmp.Or(eb.Compare(ea), cmp.Compare(a, b))
	})
}

// revoke closes the sessions and the relay's connections with removed nodes, and allows no new ones.
func (s *sealing) revoke(nodeIDs []string) {
	if news := s.roster.Remove(nodeIDs); len(news) > 0 {
		s.disconnect(news...)
		s.log.Info("closed the sessions with removed nodes", "nodes", news)
	}
}

// updatePeers follows a change of the nodes on the networks.
func (s *sealing) updatePeers() {
	s.roster.Update()
	for _, snap := range s.store.Networks() {
		if snap.Encrypted {
			s.warn(snap)
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.warned, func(id string, _ bool) bool { return s.store.Load(id) == nil })
}

// warn logs once for each encrypted network that it has a Docker node.
func (s *sealing) warn(snap *directory.Snapshot) {
	docker := dockerSessions(snap)
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(docker) > 0 && !s.warned[snap.ID] {
		s.warned[snap.ID] = true
		s.log.Warn("this node cannot exchange packets with a Docker node on an encrypted network", "network", snap.Name, "node", docker[0].IP, "reason", docker[0].Reason)
	}
}
