package cluster

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	mathrand "math/rand/v2"
	"slices"
	"strings"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/identity"
	"github.com/moby/swarmkit/v2/manager/keymanager"
	"github.com/moby/swarmkit/v2/manager/state/store"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

/* Rotation of the swarm's shared keys

Gossip and the data plane each have a ring of three keys. A rotation drops the oldest key and adds a new one.
Nodes send with the middle key, so they understand each other while they are at most one rotation apart.

SwarmKit's key manager rotates twelve hours after its leader was elected, cannot be asked for a rotation, and would
overwrite one with its own copy of the keys. So the leader stops it, and rotates in the same way. The schedule is
in raft, where the next leader finds it. */

const (
	// keysKind is the extension of the resources with these names.
	keysKind = "ovnd.keys"
	// scheduleName is that of the keySchedule.
	scheduleName = "ovnd/keys/schedule"
	// requestPrefix and a node's ID name the request to replace all keys once that node is removed.
	requestPrefix = "ovnd/keys/replace/"

	ringSize = 3
	// rotationGap is the shortest time between two rotations, in which all nodes get the keys. Docker's nodes
	// must get each rotation on its own. While nodes are still looking for a new leader it is maxRotationGap.
	rotationGap, maxRotationGap = 10 * time.Second, 30 * time.Second
)

// A keySchedule says when the keys are rotated next.
type keySchedule struct {
	Rotated time.Time // the last rotation
	Pending int       `json:",omitempty"` // rotations until a removed node knows no key
	Forced  bool      `json:",omitempty"` // they wait for no node
}

// isDue reports whether a rotation is due. A clock that was wrong causes one rotation. mustWait is
// called only during a replacement; see keys_wait.go.
func (s keySchedule) isDue(now time.Time, mustWait func() bool) bool {
	replacing := s.Pending > 0 && (s.Forced || !mustWait())
	return replacing || now.Sub(s.Rotated).Abs() >= keymanager.DefaultKeyRotationInterval
}

// removeAndReplaceKeys removes a node, and makes the leader replace all keys. The request comes first, so that a
// crash cannot lose it.
func removeAndReplaceKeys(ctx context.Context, ctl swarmapi.ControlClient, req *swarmapi.RemoveNodeRequest) error {
	request, err := createResource(ctx, ctl, keysKind, requestPrefix+req.NodeID, nil)
	if err != nil && status.Code(err) != codes.AlreadyExists {
		return err
	}
	// After a failure the request stays if the node may be gone. It has no effect while the node is a member.
	if _, err = ctl.RemoveNode(ctx, req); status.Code(err) == codes.FailedPrecondition && request != nil {
		_, _ = ctl.RemoveResource(ctx, &swarmapi.RemoveResourceRequest{ResourceID: request.Resource.ID})
	}
	return err
}

// A keyRotator rotates the keys while its node leads the swarm. The zero value is that of a new leader.
type keyRotator struct {
	last time.Time // of its last rotation, or of its first look
}

// look rotates the keys if that is due, and reports whether it did.
func (k *keyRotator) look(s *store.MemoryStore, nodes []*swarmapi.Node, now time.Time, mustWait func() bool) (rotated bool, err error) {
	if k.last.IsZero() {
		k.last = now // the previous leader may have just rotated
	}
	gap := rotationGap
	if slices.ContainsFunc(nodes, func(n *swarmapi.Node) bool { return n.Status.State == swarmapi.NodeStatus_UNKNOWN }) {
		gap = maxRotationGap
	}
	if now.Sub(k.last) < gap {
		return false, nil
	}
	var state keyState
	s.View(func(tx store.ReadTx) { state = readKeyState(tx) })
	if state.cluster == nil || !state.isDue(now, mustWait) {
		return false, nil
	}
	k.last = now // also after an error, because raft may commit the change all the same
	if err := s.Update(func(tx store.Tx) error { return readKeyState(tx).rotate(tx, now) }); err != nil {
		return false, fmt.Errorf("rotate the swarm's keys: %w", err)
	}
	return true, nil
}

// keyState has the objects that a rotation reads and changes.
type keyState struct {
	keySchedule
	cluster  *swarmapi.Cluster
	stored   *swarmapi.Resource   // of the schedule; nil before the first rotation
	requests []*swarmapi.Resource // whose nodes are removed
}

// readKeyState returns the state. Nothing is due while the swarm has no keys yet.
func readKeyState(tx store.ReadTx) (s keyState) {
	clusters, _ := store.FindClusters(tx, store.All) // these fail only for other selectors
	resources, _ := store.FindResources(tx, store.ByKind(keysKind))
	if len(clusters) != 1 || len(clusters[0].NetworkBootstrapKeys) == 0 {
		return s
	}
	s.cluster = clusters[0]
	s.Rotated = time.Unix(s.cluster.Meta.CreatedAt.GetSeconds(), 0)
	for _, r := range resources {
		nodeID, isRequest := strings.CutPrefix(r.Annotations.Name, requestPrefix)
		switch {
		case isRequest && store.GetNode(tx, nodeID) == nil:
			s.requests = append(s.requests, r)
		case r.Annotations.Name == scheduleName:
			s.stored = r
			if json.Unmarshal(r.Payload.GetValue(), &s.keySchedule) != nil {
				s.Pending = ringSize // some may have been pending
			}
		}
	}
	for _, r := range s.requests {
		s.Pending, s.Forced = ringSize, s.Forced || r.Annotations.Name == forcedRequest
	}
	return s
}

// rotate rotates the keys once, and records that.
func (s keyState) rotate(tx store.Tx, now time.Time) error {
	if s.cluster == nil {
		return errNoSwarm
	}
	rotateRing(s.cluster, SubsystemGossip)
	rotateRing(s.cluster, SubsystemIPsec)
	err := store.UpdateCluster(tx, s.cluster)
	for _, r := range s.requests {
		err = errors.Join(err, store.DeleteResource(tx, r.ID))
	}
	return errors.Join(err, s.save(tx, keySchedule{Rotated: now, Pending: max(s.Pending-1, 0), Forced: s.Forced && s.Pending > 1}))
}

func (s keyState) save(tx store.Tx, next keySchedule) error {
	data, err := json.Marshal(next)
	if err != nil {
		return err
	}
	if s.stored != nil {
		s.stored.Payload = payload(keysKind, data)
		return store.UpdateResource(tx, s.stored)
	}
	if found, _ := store.FindExtensions(tx, store.ByName(keysKind)); len(found) == 0 {
		if err := store.CreateExtension(tx, &swarmapi.Extension{ID: identity.NewID(), Annotations: swarmapi.Annotations{Name: keysKind}}); err != nil {
			return err
		}
	}
	return store.CreateResource(tx, &swarmapi.Resource{
		ID: identity.NewID(), Annotations: swarmapi.Annotations{Name: scheduleName}, Kind: keysKind, Payload: payload(keysKind, data),
	})
}

// rotateRing replaces the oldest key of a subsystem.
func rotateRing(cl *swarmapi.Cluster, subsystem string) {
	var oldest *swarmapi.EncryptionKey
	for _, k := range cl.NetworkBootstrapKeys {
		if k.Subsystem == subsystem && (oldest == nil || k.LamportTime < oldest.LamportTime) {
			oldest = k
		}
	}
	// Agents compare only these times. After a restore, a swarm must not repeat those that it had since the backup.
	cl.EncryptionKeyLamportClock += 1 + mathrand.Uint64N(1<<8)
	fresh := &swarmapi.EncryptionKey{
		Subsystem: subsystem, Algorithm: swarmapi.AES_128_GCM, Key: make([]byte, keymanager.DefaultKeyLen), LamportTime: cl.EncryptionKeyLamportClock,
	}
	rand.Read(fresh.Key)
	cl.NetworkBootstrapKeys = append(slices.DeleteFunc(cl.NetworkBootstrapKeys, func(k *swarmapi.EncryptionKey) bool { return k == oldest }), fresh)
}
