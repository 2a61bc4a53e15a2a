package resolver

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/proc/budget"
)

// ttl is the time to live of answers from the directory, in seconds.
const ttl = directory.TTL

// The range of the default of [Config.InFlight].
const minInFlight, maxInFlight = 1024, 4096

// Config configures a Server. Store is required.
type Config struct {
	Store *directory.Store
	// Upstreams returns the host's name servers, in order; none means the one on
	// localhost. It is called for each forwarded question and must not block. If nil, no
	// questions are forwarded. See [HostConf].
	Upstreams func() []netip.AddrPort
	// Search and Options return those lines of the host's resolv.conf. Both may be nil.
	Search, Options func() []string
	// LocalDomain returns the domain in which the host looks for names without a dot if it has no search domains, or
	// "". It may be nil. Clients do not learn it.
	LocalDomain func() string
	// Hosts is the host's /etc/hosts, which has priority over the upstreams. It may be
	// nil.
	Hosts *HostsFile
	Log   *slog.Logger // nil discards

	Timeout time.Duration // per upstream, unless an option sets it; 0: 5 s
	// InFlight limits the questions being forwarded, of all scopes. Each has a socket.
	// 0: a quarter of the limit of open files, within a range.
	InFlight int
	// ScopeInFlight is the same for one scope; 0: a quarter of InFlight, at least 1. A
	// scope may use a sixteenth of it even when InFlight is reached, so that other
	// sandboxes cannot block it.
	ScopeInFlight int
	Queued        int // further questions of one scope, which wait; 0: 8,192
	Connections   int // TCP connections per scope; 0: ScopeInFlight
}

// A DialFunc connects to a name server. network is "udp" or "tcp".
type DialFunc func(ctx context.Context, network string, to netip.AddrPort) (net.Conn, error)

// A Scope defines the names that a client can look up.
type Scope struct {
	// Networks are the IDs of the client's networks, in the order of its interfaces.
	// While the store has no snapshot of one of them, unknown names of a single label
	// are answered with SERVFAIL.
	Networks []string
	// All selects every network of the store, in the store's order. It is for
	// the host. Upstreams with the served address are then ignored.
	All bool
	// IsDefault is set if Networks are all those of a guest, because the user has named none.
	IsDefault bool

	// Aliases are this client's own names for tasks (--link). The value is the task's
	// name on the networks.
	Aliases map[string]string
	// Subnets are further address ranges whose reverse names are not forwarded, such as
	// that of the gateway bridge.
	Subnets []netip.Prefix
	// Internal is set if every network is --internal: the host's name servers are not asked.
	Internal bool
	// Upstreams replace the host's name servers if not nil (--dns), even if Internal is set.
	Upstreams []netip.AddrPort
	// Route returns the address at which the node reaches one of Upstreams, or the zero value if it does not. dial
	// is nil if the host reaches that address. Route is required with Upstreams.
	Route func(server netip.AddrPort) (to netip.AddrPort, dial DialFunc)
	// Inside, if not nil, replaces the host's name servers, Hosts and Upstreams, even
	// if Internal is set.
	Inside *Inside
	// Search, if not nil, replaces the host's search domains (--dns-search).
	Search []string
	// Options are the client's own (--dns-option). They take precedence over the host's.
	Options []string
	// NdotsSet is true if the client's resolv.conf has its own ndots option
	// ([Conf.NdotsSet]). The client then tries its search domains in its own order, and
	// the node tries none.
	NdotsSet bool
	// HasRoute, if not nil, reports whether the client may reach an address outside. A name that it reaches
	// only over IPv6 gets no IPv4 addresses.
	HasRoute func(netip.Addr) bool
	// Answered, if not nil, is called before the answer to each question for IPv4 addresses is sent. name is in
	// lower case and without the final dot. addrs is empty if the name did not resolve.
	Answered func(name string, addrs []netip.Addr)
	// Guard, if not nil, decides which names may be asked outside.
	Guard directory.DNSGuard
}

// A Server answers queries for any number of scopes. All methods are safe for
// concurrent use.
type Server struct {
	cfg      Config
	log      *slog.Logger
	indexes  *indexes
	health   healthTable  // of the name servers that the host reaches
	inFlight atomic.Int64 // questions being forwarded
	stats    counters

	verdictTTL   time.Duration // how long a search for a guest's name outside stays valid
	hostVerdicts verdicts      // of the machine's resolver
}

// New returns a server. [Server.Serve] answers queries.
func New(cfg Config) *Server {
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	if cfg.Timeout == 0 {
		cfg.Timeout = defaultTimeout
	}
	if cfg.InFlight == 0 {
		cfg.InFlight = min(max(budget.MaxDescriptors()/4, minInFlight), maxInFlight)
	}
	if cfg.ScopeInFlight == 0 {
		cfg.ScopeInFlight = max(1, cfg.InFlight/4)
	}
	if cfg.Queued == 0 {
		cfg.Queued = 8192
	}
	if cfg.Connections == 0 {
		cfg.Connections = cfg.ScopeInFlight
	}
	return &Server{cfg: cfg, log: cfg.Log, indexes: newIndexes(cfg.Store), verdictTTL: ttl * time.Second}
}

// Follow makes the server answer from another store than that of its configuration.
func (s *Server) Follow(store *directory.Store) { s.indexes.store.Store(store) }

type counters struct {
	queries, tcp, local, forwarded, refused, malformed, failed, silent, bogus atomic.Uint64
}
