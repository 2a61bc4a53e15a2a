package discovery

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/disk/jsonfile"
	"github.com/ovnd/ovnd/internal/disk/stall"
)

// The files of discovery in the state directory, which only the user can read.
const (
	keysFile        = "gossip-keys.json"
	peersFile       = "gossip-peers.json"
	revocationsFile = "revocations.json" // by removed node, as package crypto encodes them
)

// savedPeers is the content of peersFile: the known endpoints and nodes at the time
// of saving.
type savedPeers struct {
	// Name is the gossip name of a run that has not announced its leave.
	Name string `json:"name,omitempty"`
	// Nodes are the gossip addresses to join if no manager answers.
	Nodes []string `json:"nodes,omitempty"`
	// Networks holds the records of remote endpoints by network and endpoint ID.
	Networks map[string]map[string]savedEndpoint `json:"networks,omitempty"`
	// Identities holds the records of other nodes by network and gossip name.
	Identities map[string]map[string][]byte `json:"identities,omitempty"`
}

// A savedEndpoint is the two gossip records of an endpoint.
type savedEndpoint struct {
	Peer     []byte `json:"peer"`
	Endpoint []byte `json:"endpoint,omitempty"`
}

// load reads a JSON file into v. If the file does not exist, v is unchanged.
func load(path string, v any) error {
	err := jsonfile.Load(path, v)
	if errors.Is(err, jsonfile.ErrDamaged) {
		return fmt.Errorf("%w: remove the file to start without it", err)
	}
	return err
}

// save writes v as JSON with mode 0600. After a crash of this program the file has the
// old or the new content. With durable that also holds after a crash of the machine.
// On a slow disk the write goes on after save has returned. A file must have only one writer
// at a time.
func save(path string, v any, durable bool) (err error) {
	if durable {
		err = jsonfile.Update(path, v, stall.Patience)
	} else {
		err = jsonfile.UpdateCache(path, v)
	}
	if errors.Is(err, stall.ErrStalled) {
		return nil
	}
	return err
}

// keySaveTimeout is how long Run waits at its end until the keys are saved.
const keySaveTimeout = time.Second

// saveKeysLocked writes the keys in the background, after the earlier ones.
func (d *Discovery) saveKeysLocked() {
	earlier, saved, ring := d.keysSaved, make(chan struct{}), d.keys
	d.keysSaved = saved
	go func() {
		defer close(saved)
		if earlier != nil {
			<-earlier
		}
		if err := save(d.path(keysFile), ring, true); err != nil {
			d.cfg.Log.Warn("cannot save the gossip keys: after a restart this node will need a manager", "error", err)
		}
	}()
}

// awaitKeysSaved waits until the current keys are written, but no longer than timeout.
func (d *Discovery) awaitKeysSaved(timeout time.Duration) {
	d.mu.Lock()
	saved := d.keysSaved
	d.mu.Unlock()
	if saved == nil {
		return
	}
	select {
	case <-saved:
	case <-time.After(timeout):
	}
}

// saved returns the records of the network's remote endpoints for peersFile.
func (n *network) saved() map[string]savedEndpoint {
	m := make(map[string]savedEndpoint, len(n.remote))
	for id, r := range n.remote {
		p := n.locationInForce(r)
		if p == nil {
			continue
		}
		s := savedEndpoint{Peer: p.raw}
		if names, pending := r.names(); names != nil && !pending {
			s.Endpoint = names.raw
		}
		m[id] = s
	}
	return m
}

// savedIdentities returns the identity records for peersFile.
func (n *network) savedIdentities() map[string][]byte {
	m := make(map[string][]byte, len(n.chosen))
	for _, i := range n.chosen {
		m[i.Name] = i.raw
	}
	for name, run := range n.removedRuns {
		if run.raw != nil {
			m[name] = run.raw
		}
	}
	return m
}

// rememberIdentities loads the identities of the last run. Call it before loading the
// endpoints.
func (n *network) rememberIdentities(saved map[string][]byte) {
	for name, raw := range saved {
		if checkID(name) != nil || len(n.identities) >= maxNodes {
			continue
		}
		if i, err := parseIdentity(n.cfg.ID, name, raw); err == nil {
			i.cached = true
			n.addIdentity(i)
		}
	}
}

// saveNews writes peersFile if it is out of date.
func (l *loop) saveNews() {
	l.mu.Lock()
	if time.Since(l.began) > rememberedTTL && len(l.saved.Networks) > 0 {
		l.saved.Networks, l.saved.Identities = nil, nil
		l.dirtyPeers = true
	}
	if !l.dirtyPeers {
		l.mu.Unlock()
		return
	}
	l.dirtyPeers = false
	state := savedPeers{
		Name:       l.saved.Name,
		Nodes:      l.savedNodesLocked(),
		Networks:   make(map[string]map[string]savedEndpoint),
		Identities: make(map[string]map[string][]byte),
	}
	maps.Copy(state.Networks, l.saved.Networks)
	maps.Copy(state.Identities, l.saved.Identities)
	for id, n := range l.networks {
		state.Networks[id] = n.saved()
		state.Identities[id] = n.savedIdentities()
	}
	l.saved.Nodes = state.Nodes
	l.mu.Unlock()

	l.lastSave, l.savedAddrs = time.Now(), state.Nodes
	// Not durable, because Run must not wait for a disk. A file that a crash of the
	// machine has damaged is detected when it is read.
	if err := save(l.path(peersFile), state, false); err != nil {
		l.cfg.Log.Warn("cannot save the endpoints of other nodes for the next start", "error", err)
	}
}

// saveInterval returns the minimum time between two writes of peersFile.
func (l *loop) saveInterval() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	return max(min(time.Duration(len(l.status.Nodes))*saveIntervalPerNode, maxSaveInterval), l.saveGap)
}

// untilSave returns the time until peersFile has to be written, or maxSaveInterval if it is up to date.
func (l *loop) untilSave() time.Duration {
	wait := l.saveInterval() - time.Since(l.lastSave)
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.dirtyPeers {
		return maxSaveInterval
	}
	return wait
}

// peersChanged reports whether the addresses to join have changed since the last save.
func (l *loop) peersChanged() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return !slices.Equal(l.savedNodesLocked(), l.savedAddrs)
}

// savedNodesLocked returns the addresses to join after a restart: those of the nodes in
// gossip or, if there are none, those of the last run. Nodes behind NAT come last,
// because nothing leads to them right after a start.
func (l *loop) savedNodesLocked() []string {
	var addrs, behindNAT []string
	for _, n := range l.status.Nodes {
		switch {
		case n.Name == l.name || n.Addr == l.cfg.AdvertiseAddr:
		case encap.IsNodeAddr(n.Addr):
			behindNAT = append(behindNAT, n.Addr.String())
		default:
			addrs = append(addrs, n.Addr.String())
		}
	}
	addrs = append(addrs, behindNAT...)
	if len(addrs) == 0 {
		return l.saved.Nodes
	}
	return addrs[:min(len(addrs), maxSavedNodes)]
}
