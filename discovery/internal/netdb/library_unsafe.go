package netdb

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"sync"
	"time"
	"unsafe"

	"github.com/hashicorp/memberlist"
	"github.com/moby/moby/v2/daemon/libnetwork/networkdb"
)

/* Unexported names of memberlist and NetworkDB

If a library removes a function, the linker fails. If it changes a field, Open does. If it
changes a signature or adds a timer, TestSameAsLibraries does. Then follow the change, or keep
the previous version. */

// nodeState is memberlist's view of a node.
type nodeState struct {
	memberlist.Node
	Incarnation uint32
	State       memberlist.NodeStateType
	StateChange time.Time
}

// failedNode has the first field of NetworkDB's node.
type failedNode struct{ memberlist.Node }

// network is NetworkDB's record that a node is on a network.
type network struct {
	ltime    uint64 //nolint:unused // NetworkDB reads it
	leaving  bool
	reapTime time.Duration //nolint:unused // NetworkDB reads it
}

// thisNodeNetwork has the first fields of NetworkDB's record of a joined network.
type thisNodeNetwork struct {
	network           network
	inSync            bool // entries of other nodes are passed on
	tableBroadcasts   *memberlist.TransmitLimitedQueue
	tableRebroadcasts *memberlist.TransmitLimitedQueue
}

// internals has private fields of a NetworkDB and its memberlist. None of them is assigned
// after networkdb.New, except nodes.
type internals struct {
	members      *memberlist.Memberlist
	config       *memberlist.Config
	cancelTimers context.CancelFunc // NetworkDB's

	// The queues of memberlist's gossip rounds.
	broadcasts, networkBroadcasts, nodeBroadcasts *memberlist.TransmitLimitedQueue

	nodeLock *sync.RWMutex
	nodes    *[]*nodeState // guarded by nodeLock

	// Guarded by NetworkDB's lock.
	failedNodes  map[string]*failedNode
	networks     map[string]*thisNodeNetwork
	networkNodes map[string][]string
}

func internalsOf(db *networkdb.NetworkDB) (*internals, error) {
	lib := new(internals)
	err := errors.Join(
		read(&lib.members, db, "memberlist"),
		read(&lib.cancelTimers, db, "cancelCtx"),
		read(&lib.networkBroadcasts, db, "networkBroadcasts"),
		read(&lib.nodeBroadcasts, db, "nodeBroadcasts"),
		read(&lib.failedNodes, db, "failedNodes"),
		read(&lib.networks, db, "thisNodeNetworks"),
		read(&lib.networkNodes, db, "networkNodes"),
	)
	if err != nil {
		return nil, err
	}
	return lib, errors.Join(
		read(&lib.config, lib.members, "config"),
		read(&lib.broadcasts, lib.members, "broadcasts"),
		locate(&lib.nodeLock, lib.members, "nodeLock"),
		locate(&lib.nodes, lib.members, "nodes"),
	)
}

// setTransport makes NetworkDB use the transport t.
func setTransport(conf *networkdb.Config, t memberlist.Transport) error {
	var field *memberlist.Transport
	if err := locate(&field, conf, "transport"); err != nil {
		return err
	}
	*field = t
	return nil
}

// locate sets *to to the address of a field of the struct that owner points to.
func locate[T any](to **T, owner any, name string) error {
	field := reflect.ValueOf(owner).Elem().FieldByName(name)
	if !field.IsValid() || !mirrors(reflect.TypeFor[T](), field.Type()) {
		return fmt.Errorf("this version of %T has no field %s of type %v", owner, name, reflect.TypeFor[T]())
	}
	*to = (*T)(unsafe.Pointer(field.UnsafeAddr()))
	return nil
}

// read copies a field of the struct that owner points to.
func read[T any](to *T, owner any, name string) error {
	var field *T
	if err := locate(&field, owner, name); err != nil {
		return err
	}
	*to = *field
	return nil
}

// mirrors reports whether a value of type theirs can be used as one of type ours. A struct of
// ours may lack fields at its end, except those that are copied for a library.
func mirrors(ours, theirs reflect.Type) bool {
	if ours == theirs || ours.Kind() != theirs.Kind() {
		return ours == theirs
	}
	switch ours.Kind() {
	case reflect.Uint64:
		return true
	case reflect.Map:
		return ours.Key() == theirs.Key() && mirrors(ours.Elem(), theirs.Elem())
	case reflect.Pointer, reflect.Slice:
		return mirrors(ours.Elem(), theirs.Elem())
	case reflect.Struct:
		for a := range ours.Fields() {
			b, ok := theirs.FieldByName(a.Name)
			if !ok || len(b.Index) != 1 || a.Offset != b.Offset || !mirrors(a.Type, b.Type) {
				return false
			}
		}
		copied := ours == reflect.TypeFor[nodeState]() || ours == reflect.TypeFor[network]()
		return !copied || ours.Size() == theirs.Size()
	default:
		return false
	}
}

//go:linkname deschedule github.com/hashicorp/memberlist.(*Memberlist).deschedule
func deschedule(*memberlist.Memberlist)

//go:linkname gossipMembers github.com/hashicorp/memberlist.(*Memberlist).gossip
func gossipMembers(*memberlist.Memberlist)

//go:linkname probeNode github.com/hashicorp/memberlist.(*Memberlist).probeNode
func probeNode(*memberlist.Memberlist, *nodeState)

//go:linkname resetNodes github.com/hashicorp/memberlist.(*Memberlist).resetNodes
func resetNodes(*memberlist.Memberlist)

//go:linkname pushPullNode github.com/hashicorp/memberlist.(*Memberlist).pushPullNode
func pushPullNode(m *memberlist.Memberlist, with memberlist.Address, join bool) error

//go:linkname gossipTables github.com/moby/moby/v2/daemon/libnetwork/networkdb.(*NetworkDB).gossip
func gossipTables(*networkdb.NetworkDB)

//go:linkname bulkSyncNode github.com/moby/moby/v2/daemon/libnetwork/networkdb.(*NetworkDB).bulkSyncNode
func bulkSyncNode(db *networkdb.NetworkDB, networks []string, node string, unsolicited bool) error

//go:linkname findCommonNetworks github.com/moby/moby/v2/daemon/libnetwork/networkdb.(*NetworkDB).findCommonNetworks
func findCommonNetworks(db *networkdb.NetworkDB, node string) []string

//go:linkname restoreNodeInNetworks github.com/moby/moby/v2/daemon/libnetwork/networkdb.(*NetworkDB).restoreNodeInNetworks
func restoreNodeInNetworks(db *networkdb.NetworkDB, node string)

//go:linkname reapState github.com/moby/moby/v2/daemon/libnetwork/networkdb.(*NetworkDB).reapState
func reapState(*networkdb.NetworkDB)

//go:linkname reapDeadNode github.com/moby/moby/v2/daemon/libnetwork/networkdb.(*NetworkDB).reapDeadNode
func reapDeadNode(*networkdb.NetworkDB)

//go:linkname appendNetworkEventMsg github.com/moby/moby/v2/daemon/libnetwork/networkdb.appendNetworkEventMsg
func appendNetworkEventMsg(msgs [][]byte, node, id string, n network) [][]byte

//go:linkname makeCompoundMessage github.com/moby/moby/v2/daemon/libnetwork/networkdb.makeCompoundMessage
func makeCompoundMessage(msgs [][]byte) []byte
