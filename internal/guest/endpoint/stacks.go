package endpoint

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/ovnd/ovnd/discovery/resolver"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// requestTimeout limits a request to the link that has no context of its own.
const requestTimeout = 30 * time.Second

// A Link connects to networks that have no switch on this machine. guest.Client implements it, and documents the
// methods.
type Link interface {
	Store() *directory.Store
	Networks(ctx context.Context, terms []string) ([]*directory.Snapshot, error)
	IsVIP(networkID string, addr netip.Addr) bool
	Connected() bool
	Err() error
}

// A Port is an address on a network of a [Link], and carries its packets. guest.Endpoint implements it, and documents
// the methods.
type Port interface {
	NetworkID() string
	Addr() netip.Prefix
	MTU() int
	Send(frames [][]byte)
	SetDeliver(deliver func(frame []byte, packets int))
	Announce(ctx context.Context, names ...string) error
	Explain(ctx context.Context, protocol uint8, to netip.AddrPort) string
	Done() <-chan struct{}
	Err() error
	Close()
}

// Stacks runs a TCP/IP stack in user space on each port of a link. It balances VIPs itself, so that the
// far end of the link holds no connection state. All methods are safe for concurrent use.
type Stacks struct {
	link     Link
	newPort  func(ctx context.Context, networkID string) (Port, error)
	log      *slog.Logger
	names    *resolver.Server
	balancer *balancer

	ctx       context.Context // ends with Close
	cancel    context.CancelFunc
	work      sync.WaitGroup     // one goroutine for each host
	attaching singleflight.Group // by network ID

	naming sync.Mutex // held while a name is attached, announced or withdrawn; taken before mu
	named  map[nameKey]*namedHost

	mu     sync.Mutex
	shared map[string]*host  // by network ID
	hosts  map[*host]bool    // all running hosts
	drops  map[string]uint64 // of the hosts that have ended
}

// NewStacks returns the stacks of a link, whose ports come from attach. log may be nil. The caller
// closes the stacks before the link.
func NewStacks[P Port](link Link, attach func(ctx context.Context, networkID string) (P, error), log *slog.Logger) *Stacks {
	s := &Stacks{
		link:     link,
		newPort:  func(ctx context.Context, networkID string) (Port, error) { return attach(ctx, networkID) },
		log:      cmp.Or(log, slog.New(slog.DiscardHandler)),
		names:    resolver.New(resolver.Config{Store: link.Store(), Log: log}),
		balancer: newBalancer(),
		named:    make(map[nameKey]*namedHost),
		shared:   make(map[string]*host),
		hosts:    make(map[*host]bool),
		drops:    make(map[string]uint64),
	}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	return s
}

// Names returns the resolver for the link's networks.
func (s *Stacks) Names() *resolver.Server { return s.names }

// Close resets open connections, closes all listeners, releases the addresses and waits for all
// goroutines. Connections that were closed before get up to 2 s to deliver their data.
func (s *Stacks) Close() {
	s.mu.Lock()
	s.cancel()
	s.mu.Unlock()
	s.work.Wait()
}

// Drops counts the received packets that the stacks have dropped, by reason. The reasons begin with "stack_".
func (s *Stacks) Drops() map[string]uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	total := maps.Clone(s.drops)
	for h := range s.hosts {
		h.addDrops(total)
	}
	return total
}

// Dialed returns the number of open TCP connections that programs have dialed.
func (s *Stacks) Dialed() (n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, h := range s.shared {
		n += len(h.stack.Connections())
	}
	return n
}

// Busy reports whether a TCP connection is open, or a program has an address of its own.
func (s *Stacks) Busy() bool {
	if s.Dialed() > 0 {
		return true
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for h := range s.hosts {
		if s.shared[h.port.NetworkID()] != h {
			return true
		}
	}
	return false
}

// err returns why the networks can no longer be used, or nil.
func (s *Stacks) err() error {
	if s.ctx.Err() != nil {
		return net.ErrClosed
	}
	return s.link.Err()
}

// A Selection is some of a link's networks. It implements [Networks].
type Selection struct {
	stacks *Stacks
	terms  []string
}

// Select returns the networks that a user has named. No terms means all.
func (s *Stacks) Select(terms []string) Selection { return Selection{s, terms} }

// Snapshots implements [Networks].
func (n Selection) Snapshots(ctx context.Context) ([]*directory.Snapshot, error) {
	if err := n.stacks.err(); err != nil {
		return nil, err
	}
	return n.stacks.link.Networks(ctx, n.terms)
}

// IsDefault implements [Networks].
func (n Selection) IsDefault() bool { return len(n.terms) == 0 }

// Host implements [Networks]. All selections share one address on each network.
func (n Selection) Host(ctx context.Context, networkID string) (Host, error) {
	return n.stacks.sharedHost(ctx, networkID)
}

// Attach gets an address on each named network, or on the only one. Of several that the user did not
// name, each gets its address when it is first used.
func (n Selection) Attach(ctx context.Context) error {
	snaps, err := n.Snapshots(ctx)
	ambiguous := len(n.terms) == 0 && len(snaps) > 1
	if err != nil || ambiguous {
		return err
	}
	errs := make([]error, len(snaps))
	var all sync.WaitGroup
	for i, snap := range snaps {
		all.Go(func() { _, errs[i] = n.Host(ctx, snap.ID) })
	}
	all.Wait()
	return errors.Join(errs...)
}
