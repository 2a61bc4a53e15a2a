package startup

import (
	"context"
	"errors"
	"slices"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/background"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/disk/statedir"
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
	for _, to := range l.upstream {
		if !slices.Equal(l.upstream, has) {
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
