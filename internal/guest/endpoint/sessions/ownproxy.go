package sessions

import (
	"context"
	"fmt"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/backoff"
)

const (
	// retryInterval is the time between two attempts to attach the proxy of
	// `up --proxy` to a network that does not exist yet.
	retryInterval = 2 * time.Second
	// idleInterval is the time between two checks of that proxy. It
	// is idle if it had no connection during two intervals.
	idleInterval = 5 * time.Second
)

// ReleasableNetworks can give up their addresses until they are needed again.
type ReleasableNetworks interface {
	Networks
	// Used reports whether the addresses were needed since the last call.
	Used() bool
	Release()
}

// ProxyEnv implements [apicore.ProxyBackend].
func (h *Hub) ProxyEnv() (types.ProxyEnv, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.own == nil {
		return types.ProxyEnv{}, cerrdefs.ErrNotFound.WithMessage("this node has no proxy: start it with \"ovnd up --proxy 1080\", or run \"ovnd proxy\" beside it")
	}
	return types.ProxyEnv{Listen: h.own.state.Listen, Networks: h.own.networks(), Env: h.own.env, PAC: h.own.state.PAC}, nil
}

// SetAllUsers opens the proxy of `up --proxy` to all users, without a password. Call it before OpenOwn.
func (h *Hub) SetAllUsers(all bool) { h.allUsers = all }

// OpenOwn opens the proxy of `up --proxy`, unless addr is empty. The returned function
// serves it until ctx ends. The proxy's networks may be created later.
func (h *Hub) OpenOwn(addr string, terms []string) (serve func(ctx context.Context), err error) {
	networks := h.cfg.Networks(terms)
	return h.openOwn(addr, networks, func(ctx context.Context, _ *Session) { h.attachOwn(ctx, networks) })
}

// OpenOwnOnDemand is like [Hub.OpenOwn], but the proxy is attached to its networks only while it is in use.
func (h *Hub) OpenOwnOnDemand(addr string, networks ReleasableNetworks) (serve func(ctx context.Context), err error) {
	return h.openOwn(addr, networks, func(ctx context.Context, s *Session) { releaseIdle(ctx, s, networks) })
}

// openOwn opens the proxy. The returned function calls maintain, which manages the proxy's addresses.
func (h *Hub) openOwn(addr string, networks Networks, maintain func(context.Context, *Session)) (func(context.Context), error) {
	if addr == "" {
		networks.Close()
		return func(context.Context) {}, nil
	}
	s, err := h.serveProxy(networks, addr, h.allUsers, nil)
	if err != nil {
		return nil, fmt.Errorf("--proxy: %w", err)
	}
	h.setOwn(s)
	return func(ctx context.Context) {
		defer s.Close()
		defer h.setOwn(nil)
		maintain(ctx, s)
		select {
		case <-ctx.Done():
		case <-s.done:
		}
	}, nil
}

func (h *Hub) setOwn(s *Session) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.own = s
}

// releaseIdle releases a proxy's addresses whenever it has had no connection for a while.
func releaseIdle(ctx context.Context, s *Session, networks ReleasableNetworks) {
	tick := time.NewTicker(idleInterval)
	defer tick.Stop()
	for idle := true; ; {
		select {
		case <-ctx.Done():
			return
		case <-s.done:
			return
		case <-tick.C:
		}
		used := networks.Used() || s.active() > 0
		if idle && !used {
			networks.Release()
		}
		idle = !used
	}
}

// attachOwn attaches to the networks as soon as they exist.
func (h *Hub) attachOwn(ctx context.Context, networks Networks) {
	told := ""
	for ctx.Err() == nil {
		err := networks.Attach(ctx)
		if err == nil {
			return
		}
		if text := err.Error(); text != told {
			told = text
			h.cfg.Log.Warn("the proxy of --proxy cannot reach its networks yet", "error", text)
		}
		backoff.Sleep(ctx, retryInterval)
	}
}
