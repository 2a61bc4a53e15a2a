package netdb

import (
	"context"
	"errors"
	"log/slog"
	"math"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/moby/moby/v2/daemon/libnetwork/networkdb"
	"golang.org/x/time/rate"

	"github.com/ovnd/ovnd/internal/wakeup"
)

// Config configures a DB.
type Config struct {
	NetworkDB *networkdb.Config
	Transport memberlist.NodeAwareTransport // the DB owns it, also if Open fails

	// Tables are the tables that digests cover. Nodes with different lists never agree, and
	// then sync as often as legacy nodes.
	Tables []string
	// TableTime is above the Lamport times of the entries of this node's earlier runs, if they are known.
	TableTime uint64

	// RoundTrip receives the round-trip time of each answered probe. It may be nil.
	RoundTrip func(node netip.Addr, rtt time.Duration)

	Log *slog.Logger
}

// A DB is a running NetworkDB. All methods are safe for concurrent use.
type DB struct {
	*networkdb.NetworkDB
	lib  *internals
	cfg  Config
	self string // this node's name

	ctx    context.Context // ends with Close
	cancel context.CancelFunc
	loops  sync.WaitGroup

	// Each has an element if its reader has work to do.
	wakeRounds, wakeDigests, received, changes chan struct{}

	reports chan Report

	idle       atomic.Bool
	leaving    atomic.Bool             // Close has begun
	slept      atomic.Bool             // this node has not run for a while, and no node has answered since
	generation atomic.Uint64           // grows whenever the state may have changed
	digests    atomic.Pointer[digests] // the last that were computed; see [DB.currentDigests]

	noDigestsUntil atomic.Pointer[time.Time] // no digests are computed before

	introduction atomic.Pointer[introduction] // nil: none runs
	firstAlive   aliveMessage                 // announces this node as idle

	displaced map[string]bool // by name; guarded by memberlist's nodeLock. See displaced.go

	repairLimit    *rate.Limiter
	syncSlots      chan struct{} // has an element for each background sync
	reconnectSlots chan struct{} // has an element for each attempt to reach a failed node

	mu        sync.Mutex
	networks  map[string]*joinedNetwork // joined, by ID
	agreed    time.Time                 // when the membership last matched another node's
	joinedVia string                    // address of the node that was joined last
	repaired  map[string]uint64         // by node: identifies the mismatch of the last repair with it
}

// A joinedNetwork is the sync state of a joined network. DB's lock guards it.
type joinedNetwork struct {
	answer  chan struct{}      // closed when the first answer to a sync has been applied
	synced  bool               // the first sync has ended
	cancel  context.CancelFunc // ends the first sync; nil: it is not running
	agreed  time.Time          // when the entries last matched another node's
	answers map[string]int     // by node, since this one last changed entries; see confirm.go
	news    int                // entries that this node has changed since the last round
}

// Open starts NetworkDB. The node is idle until [DB.SetIdle] says otherwise.
func Open(cfg Config) (*DB, error) {
	db := &DB{
		cfg:            cfg,
		self:           cfg.NetworkDB.NodeID,
		wakeRounds:     make(chan struct{}, 1),
		wakeDigests:    make(chan struct{}, 1),
		received:       make(chan struct{}, 1),
		changes:        make(chan struct{}, 1),
		reports:        make(chan Report, maxReports),
		repairLimit:    rate.NewLimiter(rate.Every(repairInterval), repairBurst),
		syncSlots:      make(chan struct{}, maxSyncs),
		reconnectSlots: make(chan struct{}, maxReconnects),
		networks:       make(map[string]*joinedNetwork),
		agreed:         time.Now(),
		displaced:      make(map[string]bool),
		repaired:       make(map[string]uint64),
	}
	db.idle.Store(true)
	t := &gatedTransport{NodeAwareTransport: cfg.Transport, open: make(chan struct{}), received: db.received}
	defer close(t.open)
	if err := db.takeOver(t); err != nil {
		return nil, errors.Join(err, t.Shutdown())
	}
	db.ctx, db.cancel = context.WithCancel(context.Background())
	db.announceMeta()
	db.firstAlive = slices.Concat(db.lib.broadcasts.GetBroadcasts(0, math.MaxInt32)...) // the only message
	db.noDigestsUntil.Store(new(time.Time))
	db.loops.Go(db.runRounds)
	db.loops.Go(db.runDigests)
	db.loops.Go(db.runRepairs)
	db.loops.Go(db.runFollowUps)
	go db.runProbes() // Close does not wait for a probe, which can take 8 s
	return db, nil
}

// takeOver starts the libraries, stops their timers and installs the delegate.
func (db *DB) takeOver(t *gatedTransport) (err error) {
	if err := setTransport(db.cfg.NetworkDB, t); err != nil {
		return err
	}
	if db.NetworkDB, err = networkdb.New(db.cfg.NetworkDB); err != nil {
		return err
	}
	if db.lib, err = internalsOf(db.NetworkDB); err != nil {
		db.NetworkDB.Close()
		return err
	}
	db.lib.cancelTimers()
	deschedule(db.lib.members)
	conf := db.lib.config
	db.startTableClock()
	d := &delegate{Delegate: conf.Delegate, EventDelegate: conf.Events, db: db}
	conf.Delegate, conf.Events, conf.Ping = d, d, d
	// Memberlist's LZW allocates 64 KB for each packet, and records are mostly keys and signatures.
	conf.EnableCompression = false
	return nil
}

// Close announces that this node leaves, and stops NetworkDB. Syncs and probes that wait for
// other nodes end within the libraries' time limits.
func (db *DB) Close() {
	db.endIntroduction()
	// NetworkDB and memberlist each queue a message and wait until it was sent in all its rounds.
	db.leaving.Store(true)
	left := make(chan struct{})
	db.loops.Go(func() {
		for {
			select {
			case <-time.After(leavePollInterval):
				wakeup.Signal(db.wakeRounds)
			case <-left:
				return
			}
		}
	})
	db.NetworkDB.Close()
	close(left)
	db.cancel()
	db.loops.Wait()
}

// Changes returns a channel that has an element if the nodes in gossip or on a network may have
// changed, or a first sync has ended. Watch reports neither of the last two.
func (db *DB) Changes() <-chan struct{} { return db.changes }

// noteChange invalidates the digests, and wakes everything that depends on the state.
func (db *DB) noteChange() {
	db.generation.Add(1)
	wakeup.Signal(db.wakeRounds)
	wakeup.Signal(db.wakeDigests)
	wakeup.Signal(db.changes)
}

// noteOwnChange is noteChange for a change of this node's entries on a network.
func (db *DB) noteOwnChange(id string) {
	db.mu.Lock()
	if n := db.networks[id]; n != nil {
		n.news++
		clear(n.answers)
	}
	db.mu.Unlock()
	db.noteChange()
}

// CreateEntry is NetworkDB's, and gossips the entry at once.
func (db *DB) CreateEntry(table, id, key string, value []byte) error {
	defer db.noteOwnChange(id)
	return db.NetworkDB.CreateEntry(table, id, key, value)
}

// UpdateEntry is NetworkDB's, and gossips the entry at once.
func (db *DB) UpdateEntry(table, id, key string, value []byte) error {
	defer db.noteOwnChange(id)
	return db.NetworkDB.UpdateEntry(table, id, key, value)
}

// DeleteEntry is NetworkDB's, and gossips the deletion at once.
func (db *DB) DeleteEntry(table, id, key string) error {
	db.endIntroduction()
	defer db.noteOwnChange(id)
	return db.NetworkDB.DeleteEntry(table, id, key)
}
