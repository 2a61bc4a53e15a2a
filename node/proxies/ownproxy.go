package proxies

import (
	"context"
	"fmt"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api/types"
)

// ProxyEnv implements api.ProxyBackend.
func (p *Proxies) ProxyEnv() (types.ProxyEnv, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.own == nil {
		return types.ProxyEnv{}, cerrdefs.ErrNotFound.WithMessage("this node has no proxy: start it with \"ovnd up --proxy 1080\", or run \"ovnd proxy\" beside it")
	}
	return types.ProxyEnv{Listen: p.own.state.Listen, Networks: p.own.networks(), Env: p.own.env}, nil
}

// serveOwn runs the proxy of `up --proxy` until ctx ends. Its networks may be
// created later. If none was named, it is on the swarm's only network, and only
// while it is in use: it must not prevent the removal of a network that the user
// did not name.
func (p *Proxies) serveOwn(ctx context.Context, s *proxySession, hosts *sharedHosts) {
	p.mu.Lock()
	p.own = s
	p.mu.Unlock()
	if hosts.auto {
		p.releaseIdle(ctx, s, hosts)
	} else {
		p.attachOwn(ctx, hosts)
	}
	select {
	case <-ctx.Done():
	case <-s.gone:
	}
	p.mu.Lock()
	p.own = nil
	p.mu.Unlock()
	s.Close()
}

// releaseIdle releases the endpoints of the node's own proxy whenever it has had
// no connection for a while.
func (p *Proxies) releaseIdle(ctx context.Context, s *proxySession, hosts *sharedHosts) {
	tick := time.NewTicker(proxyIdleInterval)
	defer tick.Stop()
	for idle := true; ; {
		select {
		case <-ctx.Done():
			return
		case <-s.gone:
			return
		case <-tick.C:
		}
		used := hosts.used.Swap(false) || s.active() > 0
		if idle && !used {
			hosts.release()
		}
		idle = !used
	}
}

// attachOwn attaches the node's own proxy to its networks as soon as they exist.
func (p *Proxies) attachOwn(ctx context.Context, hosts *sharedHosts) {
	told := ""
	for ctx.Err() == nil {
		_, err := hosts.list(ctx)
		if err == nil {
			return
		}
		if text := err.Error(); text != told {
			told = text
			p.log.Warn("the proxy of --proxy cannot reach its networks yet", "error", text)
		}
		select {
		case <-time.After(proxyRetryInterval):
		case <-ctx.Done():
		}
	}
}

// OpenOwn opens the proxy of `up --proxy`, unless addr is empty. The returned function
// serves it until ctx ends.
func (p *Proxies) OpenOwn(addr string, networks []string) (serve func(ctx context.Context), err error) {
	if addr == "" {
		return func(context.Context) {}, nil
	}
	hosts := p.shared(networks)
	s, err := p.serveProxy(hosts, addr, false)
	if err != nil {
		return nil, fmt.Errorf("--proxy: %w", err)
	}
	return func(ctx context.Context) { p.serveOwn(ctx, s, hosts) }, nil
}
