package startup

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/background"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/host/envproxy"
	"github.com/ovnd/ovnd/internal/proc/buildinfo"
)

// LiveSettings are what a later `up` may have changed in a running node: see [Call.Reconnect]. The node's command line
// and environment, with which `upgrade` starts its successor, do not have them.
type LiveSettings struct {
	status   types.Status
	upstream []types.UpstreamProxy
	proxy    types.ProxyRequest // of --proxy
}

// ReadLiveSettings asks the running node, which has the status s.
func ReadLiveSettings(ctx context.Context, paths statedir.Paths, s types.Status) *LiveSettings {
	l := &LiveSettings{status: s}
	api, err := cli.NewClient(paths.APIHost())
	if err != nil {
		return l
	}
	defer api.Close()
	l.upstream, _ = api.UpstreamProxies(ctx) // Apply does without
	if env, err := api.Env(ctx); err == nil {
		l.proxy = types.ProxyRequest{Listen: env.Listen, Networks: env.Networks}
	}
	return l
}

// Apply gives the settings to the node that runs now.
func (l *LiveSettings) Apply(ctx context.Context, paths statedir.Paths) error {
	api, err := cli.NewClient(paths.APIHost())
	if err != nil {
		return err
	}
	defer api.Close()
	now, err := background.StatusOf(ctx, api)
	if err != nil {
		return err
	}
	has, _ := api.UpstreamProxies(ctx) // then it gets all
	upstream, err := l.wantedUpstream(now)
	for _, to := range upstream {
		if !slices.Equal(upstream, has) {
			err = errors.Join(err, api.Reconnect(ctx, types.ReconnectRequest{Upstream: &to, Proxy: to.HTTPS, NoProxy: to.NoProxy}))
		}
	}
	if was := l.status.Guest; was != nil && was.Manager != "" && now.Guest != nil && now.Guest.Manager != was.Manager {
		err = errors.Join(err, api.Reconnect(ctx, types.ReconnectRequest{Manager: was.Manager}))
	}
	if _, lacks := api.Env(ctx); lacks != nil && l.proxy.Listen != "" {
		_, proxyErr := api.StartOwnProxy(ctx, l.proxy)
		err = errors.Join(err, proxyErr)
	}
	return err
}

// wantedUpstream returns the proxies to set. Version 0.10 tells only the address of its proxy, so the rest has to come
// from this shell. Earlier versions tell nothing.
func (l *LiveSettings) wantedUpstream(now types.Status) ([]types.UpstreamProxy, error) {
	had := l.status.UpstreamProxy
	switch shell, _ := shellProxies(); {
	case l.upstream != nil || had == now.UpstreamProxy || buildinfo.IsBefore(l.status.Version, 10):
		return l.upstream, nil
	case had == "":
		return []types.UpstreamProxy{{}}, nil
	case had == envproxy.Current():
		return []types.UpstreamProxy{shell}, nil
	}
	return nil, fmt.Errorf("it has used the proxy %s, which this shell's HTTPS_PROXY does not name", had)
}
