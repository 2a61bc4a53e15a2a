package proxies

import (
	"context"
	"net"
	"sync"
	"sync/atomic"

	"github.com/ovnd/ovnd/internal/wakeup"
)

// sharedHosts are the shared endpoints of one proxy, forward or connection, one on each
// of its networks. It replaces an endpoint that was lost. It implements sessions.ReleasableNetworks.
type sharedHosts struct {
	hostNetworks
	endpoints *nodeEndpoints
	terms     []string                 // the networks as they were named; none: the only one at the time
	shown     atomic.Pointer[[]string] // networks' names
	used      atomic.Bool              // since the last call of Used

	mu     sync.Mutex
	closed bool
	held   []*nodeEndpoint // for the first networks
}

func (p *Proxies) shared(terms []string) *sharedHosts {
	h := &sharedHosts{endpoints: p.endpoints, terms: terms}
	h.hostNetworks = hostNetworks{p.endpoints.overlay.Store, h.list}
	h.Release()
	return h
}

// list returns the endpoints. It opens those that are missing.
func (h *sharedHosts) list(ctx context.Context) ([]networkHost, error) {
	h.used.Store(true)
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.closed {
		return nil, net.ErrClosed
	}
	hosts := make([]networkHost, max(len(h.terms), 1))
	for i := range hosts {
		if i == len(h.held) || wakeup.Closed(h.held[i].gone) {
			if err := h.holdLocked(ctx, i); err != nil {
				return nil, err
			}
		}
		hosts[i] = networkHost{h.held[i].att.Network.ID, h.held[i]}
	}
	return hosts, nil
}

// holdLocked opens the endpoint on network i, which is the next one or was lost.
func (h *sharedHosts) holdLocked(ctx context.Context, i int) (err error) {
	var term string
	switch {
	case len(h.terms) > 0:
		term = h.terms[i]
	case len(h.held) > 0:
		term = h.held[0].att.Network.Name
	default:
		term, err = h.endpoints.onlyNetwork(ctx)
		if err != nil {
			return err
		}
	}
	ep, err := h.endpoints.share(ctx, term)
	if err != nil {
		return err
	}
	if i == len(h.held) {
		h.held = append(h.held, nil)
	}
	h.held[i] = ep // a lost endpoint needs no release
	h.showLocked()
	return nil
}

// Names returns the names of the networks as far as they are known. It never blocks.
func (h *sharedHosts) Names() []string { return *h.shown.Load() }

// showLocked updates the result of Names.
func (h *sharedHosts) showLocked() {
	names := make([]string, max(len(h.terms), len(h.held)))
	copy(names, h.terms)
	for i, ep := range h.held {
		names[i] = ep.att.Network.Name
	}
	h.shown.Store(&names)
}

// Close releases the endpoints for good.
func (h *sharedHosts) Close() {
	h.mu.Lock()
	h.closed = true // list opens no endpoint after Release
	h.mu.Unlock()
	h.Release()
}

// Release releases the endpoints. The next call of list opens them again.
func (h *sharedHosts) Release() {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, ep := range h.held {
		h.endpoints.release(ep)
	}
	h.held = nil
	h.showLocked()
}

// Used reports whether the endpoints were needed since the last call.
func (h *sharedHosts) Used() bool { return h.used.Swap(false) }

// Attach opens the endpoints that are missing.
func (h *sharedHosts) Attach(ctx context.Context) error {
	_, err := h.list(ctx)
	return err
}
