package netdb

import (
	"context"
	"errors"
	"reflect"
	"sync"
	"sync/atomic"
	"time"
	_ "unsafe" // for go:linkname

	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/serf/serf"
	"github.com/moby/moby/v2/daemon/libnetwork/networkdb"

	"github.com/ovnd/ovnd/internal/unexported"
)

/* Unexported names of memberlist and NetworkDB

If a library removes a function, the linker fails. If it changes a field, Open does. If it
changes a signature, adds a timer or exports one of these functions, TestSameAsLibraries does.
Then follow the change, or keep the previous version.

The package comment gives the reason: the libraries have no option for their timers. */

// nodeState is memberlist's view of a node.
type nodeState struct {
	memberlist.Node
	Incarnation uint32
	State       memberlist.NodeStateType
	StateChange time.Time
}

// suspicion has the first fields of memberlist's timer for a suspect.
type suspicion struct {
	n        atomic.Int32  //nolint:unused // memberlist reads it
	k        int32         //nolint:unused // likewise
	min, max time.Duration //nolint:unused // likewise
	start    time.Time
	timer    *time.Timer // declares the suspect dead
}

// failedNode has the first field of NetworkDB's node.
type failedNode struct{ memberlist.Node }

// network is NetworkDB's record that a node is on a network.
type network struct {
	ltime    uint64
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
	tableClock   *serf.LamportClock

	// The queues of memberlist's gossip rounds.
	broadcasts, networkBroadcasts, nodeBroadcasts *memberlist.TransmitLimitedQueue

	nodeLock   *sync.RWMutex
	nodes      *[]*nodeState         // guarded by nodeLock
	suspicions map[string]*suspicion // likewise

	// Guarded by NetworkDB's lock.
	failedNodes  map[string]*failedNode
	networks     map[string]*thisNodeNetwork
	networkNodes map[string][]string
}

// internalsOf reads the fields. The type nodeState must be whole, because its values are copied for
// memberlist. The type network must be whole, because fields follow it in thisNodeNetwork.
func internalsOf(db *networkdb.NetworkDB) (*internals, error) {
	lib := new(internals)
	err := errors.Join(
		unexported.Read(&lib.members, db, "memberlist"),
		unexported.Read(&lib.cancelTimers, db, "cancelCtx"),
		unexported.Locate(&lib.tableClock, db, "tableClock"),
		unexported.Read(&lib.networkBroadcasts, db, "networkBroadcasts"),
		unexported.Read(&lib.nodeBroadcasts, db, "nodeBroadcasts"),
		unexported.Read(&lib.failedNodes, db, "failedNodes"),
		unexported.Read(&lib.networks, db, "thisNodeNetworks", reflect.TypeFor[network]()),
		unexported.Read(&lib.networkNodes, db, "networkNodes"),
	)
	if err != nil {
		return nil, err
	}
	return lib, errors.Join(
		unexported.Read(&lib.config, lib.members, "config"),
		unexported.Read(&lib.broadcasts, lib.members, "broadcasts"),
		unexported.Read(&lib.suspicions, lib.members, "nodeTimers"),
		unexported.Locate(&lib.nodeLock, lib.members, "nodeLock"),
		unexported.Locate(&lib.nodes, lib.members, "nodes", reflect.TypeFor[nodeState]()),
	)
}

// setTransport makes NetworkDB use the transport t.
func setTransport(conf *networkdb.Config, t memberlist.Transport) error {
	var field *memberlist.Transport
	if err := unexported.Locate(&field, conf, "transport"); err != nil {
		return err
	}
	*field = t
	return nil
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
