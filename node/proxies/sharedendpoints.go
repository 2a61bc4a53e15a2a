package proxies

import (
	"context"
	"net"
	"sync"
	"sync/atomic"

	"github.com/ovnd/ovnd/internal/syncs"
)

// sharedHosts are the shared endpoints of one proxy, forward or connection, one on each
// of its networks. It replaces an endpoint that was lost. It implements sessions.Networks.
type sharedHosts struct {
	hostNetworks
	endpoints *nodeEndpoints
	auto      bool                     // no network was named: use the only one at the time
	shown     atomic.Pointer[[]string] // networks' names
	used      atomic.Bool              // since the last call of Used

	mu       sync.Mutex
	closed   bool
	networks []string // as they were named
	held     []heldEndpoint
}

type heldEndpoint struct {
	*nodeEndpoint
	release func()
}

func (p *Proxies) shared(networks []string) *sharedHosts {
	h := &sharedHosts{endpoints: p.endpoints, auto: len(networks) == 0, networks: networks}
	h.hostNetworks = hostNetworks{p.endpoints.overlay.Store, h.list}
	h.shown.Store(new(append([]string{}, networks...)))
	return h
}

// list returns the endpoints. It opens those that are missing.
func (h *sharedHosts) list(ctx context.Context) ([]DialHost, error) {
	h.used.Store(true)
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.closed {
		return nil, net.ErrClosed
	}
	if len(h.networks) == 0 {
		name, err := h.endpoints.onlyNetwork(ctx)
		if err != nil {
			return nil, err
		}
		h.networks = []string{name}
	}
	if h.held == nil {
		h.held = make([]heldEndpoint, len(h.networks))
	}
	out := make([]DialHost, len(h.held))
	for i := range h.held {
		if err := h.holdLocked(ctx, i); err != nil {
			return nil, err
		}
		ep := h.held[i].nodeEndpoint
		nw := &ep.att.Network
		out[i] = DialHost{StackHost: ep.StackHost, NetworkID: nw.ID, Network: nw.Name}
	}
	h.showLocked()
	return out, nil
}

// holdLocked opens the endpoint on network i if it is missing.
func (h *sharedHosts) holdLocked(ctx context.Context, i int) error {
	held := &h.held[i]
	if held.nodeEndpoint != nil && !syncs.Closed(held.gone) {
		return nil
	}
	if held.nodeEndpoint != nil {
		held.release()
	}
	*held = heldEndpoint{}
	ep, release, err := h.endpoints.share(ctx, h.networks[i])
	if err != nil {
		return err
	}
	*held = heldEndpoint{ep, release}
	return nil
}

// Names returns the names of the networks as far as they are known. It never blocks.
func (h *sharedHosts) Names() []string { return *h.shown.Load() }

// showLocked updates the result of Names.
func (h *sharedHosts) showLocked() {
	names := append([]string{}, h.networks...)
	for i := range h.held {
		if ep := h.held[i].nodeEndpoint; ep != nil {
			names[i] = ep.att.Network.Name
		}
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
	for _, held := range h.held {
		if held.nodeEndpoint != nil {
			held.release()
		}
	}
	h.held = nil
	if h.auto {
		h.networks = nil
	}
	h.showLocked()
}

// Used reports whether the endpoints were needed since the last call.
func (h *sharedHosts) Used() bool { return h.used.Swap(false) }

// Attach opens the endpoints that are missing.
func (h *sharedHosts) Attach(ctx context.Context) error {
	_, err := h.list(ctx)
	return err
}
