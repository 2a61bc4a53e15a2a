// Package endpoint has package net's calls for a guest: it dials, listens and resolves names on
// the invited networks, with a stack in user space for each address. Package ovnet and the guest's
// daemon share it.
//
// The guest balances VIPs itself, so that managers hold no connection state. Nothing here connects
// to an address or resolves a name outside the networks.
package endpoint

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/ovnd/ovnd/discovery/resolver"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// Errors that the calls wrap, besides the [syscall.Errno] of a failed connection.
var (
	ErrNoName      = errors.New("no such name")
	ErrOutside     = errors.New("the address is on no network")
	ErrUnavailable = errors.New("no backend is available")
)

// requestTimeout limits a request to the manager that has no context of its own.
const requestTimeout = 30 * time.Second

// A Net uses the networks of one guest. All methods are safe for concurrent use.
type Net struct {
	client   *guest.Client
	log      *slog.Logger
	names    *resolver.Server
	balancer *balancer
	drops    stackDrops

	ctx       context.Context // ends with Close
	cancel    context.CancelFunc
	work      sync.WaitGroup     // one goroutine for each host, and for each DNS query
	attaching singleflight.Group // by network ID

	naming sync.Mutex // held while a name is attached, announced or withdrawn; taken before mu
	named  map[nameKey]*namedHost

	mu     sync.Mutex
	shared map[string]*host // by network ID
}

// New returns the networks of c. A nil log discards. The caller closes the Net before c.
func New(c *guest.Client, log *slog.Logger) *Net {
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	n := &Net{
		client:   c,
		log:      log,
		balancer: newBalancer(),
		names:    resolver.New(resolver.Config{Store: c.Store(), Log: log}),
		named:    make(map[nameKey]*namedHost),
		shared:   make(map[string]*host),
	}
	n.ctx, n.cancel = context.WithCancel(context.Background())
	return n
}

// Close resets open connections, closes all listeners, releases the addresses and waits for all
// goroutines. Connections that were closed before get up to 2 s to deliver their data.
func (n *Net) Close() {
	n.mu.Lock()
	n.cancel()
	n.mu.Unlock()
	n.work.Wait()
}

// start runs f in a goroutine that Close waits for. It returns false after Close.
func (n *Net) start(f func()) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.ctx.Err() != nil {
		return false
	}
	n.work.Go(f)
	return true
}

// bound returns a context that also ends with Close.
func (n *Net) bound(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(n.ctx, cancel)
	return ctx, func() {
		stop()
		cancel()
	}
}

// err returns why the networks can no longer be used, or nil.
func (n *Net) err() error {
	if n.ctx.Err() != nil {
		return net.ErrClosed
	}
	select {
	case <-n.client.Done():
		return n.client.Err()
	default:
		return nil
	}
}

// A scope is the networks of one call, in the order of name lookups.
type scope []*directory.Snapshot

// scope returns the current snapshots of the networks. No terms means all invited ones. The result
// is never empty: without a directory nobody can tell whether a name is on a network.
func (n *Net) scope(ctx context.Context, terms []string) (scope, error) {
	if err := n.err(); err != nil {
		return nil, err
	}
	if len(terms) == 0 {
		return n.allNetworks(ctx)
	}
	list := make(scope, len(terms))
	for i, term := range terms {
		snap, err := n.client.Network(ctx, term)
		if err != nil {
			return nil, err
		}
		list[i] = snap
	}
	return list, nil
}

func (n *Net) allNetworks(ctx context.Context) (scope, error) {
	if all := n.client.Store().Networks(); len(all) > 0 {
		return all, nil
	}
	only, err := n.client.Network(ctx, "") // waits for the directory, or explains
	if all := n.client.Store().Networks(); len(all) > 0 {
		return all, nil
	}
	if err != nil {
		return nil, err
	}
	return scope{only}, nil
}

func (s scope) names() []string {
	names := make([]string, len(s))
	for i, snap := range s {
		names[i] = snap.Name
	}
	return names
}

func (s scope) String() string { return "network " + strings.Join(s.names(), ", ") }

func (s scope) forResolver() resolver.Scope {
	ids := make([]string, len(s))
	for i, snap := range s {
		ids[i] = snap.ID
	}
	return resolver.Scope{Networks: ids}
}

// networkOf returns the network that has addr.
func (s scope) networkOf(addr netip.Addr) (*directory.Snapshot, error) {
	for _, snap := range s {
		if snap.Contains(addr) {
			return snap, nil
		}
	}
	return nil, outsideError{s.String()}
}

type outsideError struct{ networks string }

func (e outsideError) Error() string { return "the address is not on " + e.networks }
func (outsideError) Unwrap() error   { return ErrOutside }

// Networks returns the names of the networks that the terms select. No terms means all invited ones.
func (n *Net) Networks(ctx context.Context, networks []string) (names []string, err error) {
	s, err := n.scope(ctx, networks)
	return s.names(), err
}

// Warm is like Networks, and also attaches to them now instead of at the first dial.
func (n *Net) Warm(ctx context.Context, networks []string) (names []string, err error) {
	s, err := n.scope(ctx, networks)
	if err != nil {
		return nil, err
	}
	errs := make([]error, len(s))
	var all sync.WaitGroup
	for i, snap := range s {
		all.Go(func() { _, errs[i] = n.sharedHost(ctx, snap.ID) })
	}
	all.Wait()
	if err := errors.Join(errs...); err != nil {
		return nil, err
	}
	return s.names(), nil
}

// Addr returns the address from which the guest dials on a network. It attaches if necessary.
func (n *Net) Addr(ctx context.Context, network string) (netip.Addr, error) {
	h, err := n.hostOn(ctx, network)
	if err != nil {
		return netip.Addr{}, err
	}
	return h.stack.Addr(), nil
}

// Ping sends one echo request of size bytes, IP header included, to an endpoint of a network. It
// returns the time until the answer, and the source address. It returns syscall.ETIMEDOUT at the
// deadline of ctx. VIPs do not answer: ping their backends.
func (n *Net) Ping(ctx context.Context, network string, to netip.Addr, size int) (rtt time.Duration, from netip.Addr, err error) {
	h, err := n.hostOn(ctx, network)
	if err != nil {
		return 0, netip.Addr{}, fmt.Errorf("ping %s: %w", to, err)
	}
	rtt, err = h.stack.Ping(ctx, to, size)
	return rtt, h.stack.Addr(), err
}

// hostOn returns the shared host of the network that term selects.
func (n *Net) hostOn(ctx context.Context, term string) (*host, error) {
	s, err := n.scope(ctx, []string{term})
	if err != nil {
		return nil, err
	}
	return n.sharedHost(ctx, s[0].ID)
}
