package netdb

import (
	"crypto/sha256"
	"encoding/binary"
	"time"

	"github.com/moby/moby/v2/daemon/libnetwork/networkdb"

	"github.com/ovnd/ovnd/internal/backoff"
)

const (
	// quietPeriod is how long gossip has to be silent before digests are computed. While news
	// spreads, differences mean nothing.
	quietPeriod = 600 * time.Millisecond
	// digestDutyCycle limits the CPU time for digests to one part in so many.
	digestDutyCycle = 50

	// An ack's payload is digestVersion and the digest of the membership. Then follow the tag
	// and the digest of up to maxAckNetworks networks. All numbers have 8 bytes, big endian.
	digestVersion  = 1
	maxAckNetworks = 16
	ackHeaderLen   = 1 + 8
	ackNetworkLen  = 8 + 8
)

// digests are hashes of the state that all nodes should agree on. They are immutable. They detect
// accidents, not lies: any member can change any entry anyway.
type digests struct {
	membership uint64            // the live nodes, and the networks of each
	networks   map[uint64]uint64 // the visible entries, by the tag of the network
	generation uint64            // of the DB
}

// tagOf returns the number that stands for a network in acks.
func tagOf(id string) uint64 { return hashOf(nil, id) }

// hashOf hashes an entry. The digest of a set is the sum of its entries' hashes.
func hashOf(value []byte, names ...string) uint64 {
	b := make([]byte, 0, 1024)
	for _, name := range names {
		b = append(append(b, name...), 0)
	}
	sum := sha256.Sum256(append(b, value...))
	return binary.BigEndian.Uint64(sum[:])
}

// marshal returns the payload of an ack, nil if d is nil. If not all networks fit, it has a random
// selection.
func (d *digests) marshal() []byte {
	if d == nil {
		return nil
	}
	b := binary.BigEndian.AppendUint64([]byte{digestVersion}, d.membership)
	for tag, digest := range d.networks {
		if len(b) == ackHeaderLen+maxAckNetworks*ackNetworkLen {
			break
		}
		b = binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(b, tag), digest)
	}
	return b
}

// parseDigests returns the digests in an ack, or nil if it has none that this version understands.
func parseDigests(b []byte) *digests {
	if len(b) < ackHeaderLen || b[0] != digestVersion {
		return nil
	}
	d := &digests{membership: binary.BigEndian.Uint64(b[1:]), networks: make(map[uint64]uint64)}
	b = b[ackHeaderLen:]
	if len(b)%ackNetworkLen != 0 || len(b) > maxAckNetworks*ackNetworkLen {
		return nil
	}
	for ; len(b) > 0; b = b[ackNetworkLen:] {
		d.networks[binary.BigEndian.Uint64(b)] = binary.BigEndian.Uint64(b[8:])
	}
	return d
}

// currentDigests returns nil while the state is changing.
func (db *DB) currentDigests() *digests {
	if d := db.digests.Load(); d != nil && d.generation == db.generation.Load() {
		return d
	}
	return nil
}

// runDigests computes the digests after each change, until the DB is closed. Then it compares them
// with another node's, because a change is the likeliest time to have missed a message.
func (db *DB) runDigests() {
	quiet := quietPeriod
	var check <-chan time.Time
	var changed string
	for {
		select {
		case <-db.ctx.Done():
			return
		case <-check:
			id := changed
			goLimited(db.syncSlots, func() { db.check(id) })
		case <-db.wakeDigests:
			if db.currentDigests() != nil || !db.awaitSilence(quiet) {
				continue
			}
			begin := time.Now()
			changed = db.updateDigests()
			quiet = max(quietPeriod, time.Since(begin)*digestDutyCycle)
			check = time.After(2 * quietPeriod) // the other node is quiet by then
		}
	}
}

// awaitSilence waits until nothing has changed for d. It returns false after Close.
func (db *DB) awaitSilence(d time.Duration) bool {
	for {
		before := db.generation.Load()
		if !backoff.Sleep(db.ctx, max(d, time.Until(*db.noDigestsUntil.Load()))) {
			return false
		}
		if db.generation.Load() == before {
			return true
		}
	}
}

// updateDigests computes the digests. It returns the ID of a network whose entries have changed, or
// "" if there is none.
func (db *DB) updateDigests() (changed string) {
	d := &digests{generation: db.generation.Load(), networks: make(map[uint64]uint64)}
	d.membership = db.membershipDigest()
	last := db.digests.Load()
	for _, id := range db.syncedNetworks() {
		var sum uint64
		for _, table := range db.cfg.Tables {
			for key, e := range db.GetTableByNetwork(table, id) {
				sum += hashOf(e.Value, table, key)
			}
		}
		tag := tagOf(id)
		d.networks[tag] = sum
		if last != nil && last.networks[tag] != sum {
			changed = id
		}
	}
	db.digests.Store(d)
	return changed
}

func (db *DB) membershipDigest() (sum uint64) {
	live := make(map[string]bool)
	for _, p := range db.ClusterPeers() {
		live[p.Name] = true
		sum += hashOf(nil, p.Name)
	}
	var state networkdb.NetworkPushPull
	decodeMessage(db.lib.config.Delegate.LocalState(false), networkdb.MessageTypePushPull, &state) // NetworkDB has just encoded it
	for _, n := range state.Networks {
		if live[n.NodeName] && !n.Leaving {
			sum += hashOf(nil, n.NodeName, n.NetworkID)
		}
	}
	return sum
}
