// Package sessions holds the sessions by which a user's programs use networks without an interface:
// proxies, forwarded ports and exposed programs. Nodes and guests share it, on every system. They differ
// in their [Config].
package sessions

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/discovery/resolver"
	"github.com/ovnd/ovnd/internal/apiserver/apicore"
	"github.com/ovnd/ovnd/internal/guest/endpoint"
	"github.com/ovnd/ovnd/netstack/proxy"
)

var loopback = netip.AddrFrom4([4]byte{127, 0, 0, 1})

// Networks are the networks of one session.
type Networks interface {
	endpoint.Networks
	// Attach gets an address on each network now. It fails if one does not exist.
	Attach(ctx context.Context) error
	// Names returns the networks' names as far as they are known. It never blocks.
	Names() []string
	Close()
}

// Config configures a [Hub].
type Config struct {
	// Secret is the key from which the proxy's passwords are derived.
	Secret string
	// Networks returns the networks that a user has named, or the default networks if terms is empty.
	Networks func(terms []string) Networks
	// OtherUser returns the endpoint of a proxy user other than "ovnd", or nil. It is optional.
	OtherUser func(user string) *endpoint.Endpoint
	// Names and Egress are as in [endpoint.Endpoint].
	Names  *resolver.Server
	Egress endpoint.Egress
	// Expose makes a program appear on networks. ctx is only for the start.
	Expose func(ctx context.Context, cfg ExposeConfig) (Exposure, error)
	Log    *slog.Logger
	// Drops counts the datagrams that proxies and forwards drop. It may be nil.
	Drops *drops.Counters
}

// A Hub holds sessions. All methods are safe for concurrent use.
type Hub struct {
	cfg      Config
	allUsers bool // see SetAllUsers

	mu       sync.Mutex
	sessions map[*Session]bool
	own      *Session // of `up --proxy`; nil: none
}

// New returns a hub without sessions.
func New(cfg Config) *Hub {
	return &Hub{cfg: cfg, sessions: make(map[*Session]bool)}
}

// Close closes all sessions.
func (h *Hub) Close() {
	h.mu.Lock()
	open := slices.Collect(maps.Keys(h.sessions))
	h.mu.Unlock()
	for _, s := range open {
		s.Close()
	}
}

// End ends all sessions but that of `up --proxy`. Their clients learn the reason.
func (h *Hub) End(reason error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for s := range h.sessions {
		if s != h.own {
			s.cancel(reason)
		}
	}
}

// attached returns the networks, all of which must exist.
func (h *Hub) attached(ctx context.Context, terms []string) (Networks, error) {
	networks := h.cfg.Networks(terms)
	if err := networks.Attach(ctx); err != nil {
		networks.Close() // some may exist
		return nil, err
	}
	return networks, nil
}

// Connect implements [apicore.ProxyBackend].
func (h *Hub) Connect(ctx context.Context, req types.ConnectRequest) (apicore.ProxyStream, error) {
	networks := h.cfg.Networks(req.Networks)
	far, err := h.namedDialer(networks, func(text string) { apicore.Warn(ctx, text) }).DialContext(ctx, "tcp", req.Target)
	if err != nil {
		networks.Close()
		return nil, connectError(err)
	}
	return func(near net.Conn) {
		defer networks.Close()
		proxy.Splice(near, far)
	}, nil
}

// States describes the sessions, for status.
func (h *Hub) States() []types.ProxyState {
	h.mu.Lock()
	defer h.mu.Unlock()
	list := make([]types.ProxyState, 0, len(h.sessions))
	for s := range h.sessions {
		list = append(list, s.describe())
	}
	slices.SortFunc(list, func(a, b types.ProxyState) int {
		return cmp.Or(strings.Compare(a.Kind, b.Kind), strings.Compare(a.Listen, b.Listen), strings.Compare(a.Protocol, b.Protocol))
	})
	return list
}

// invalid returns an error about the request.
func invalid(format string, args ...any) error {
	return cerrdefs.ErrInvalidArgument.WithMessage(fmt.Sprintf(format, args...))
}
