package startup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// proxyOptions are the options that a running node or guest takes if it has no proxy.
var proxyOptions = []string{"proxy", "proxy-network"}

// errNeedsRestart reports a node that has another proxy, or is too old to start one while it runs.
var errNeedsRestart = errors.New("the node has to restart")

// applyProxy gives a running node or guest the proxy of the command line, and remembers it. Unless that
// needs a restart, it takes the options from u.given, whose rest the caller reports as ignored.
func (u *Call) applyProxy(ctx context.Context) {
	if !slices.Contains(u.Given, "proxy") || u.proxy.Listen == "" {
		return
	}
	err := u.ensureProxy(ctx)
	if errors.Is(err, errNeedsRestart) {
		return
	}
	isProxy := func(name string) bool { return slices.Contains(proxyOptions, name) }
	applied := slices.DeleteFunc(slices.Clone(u.Given), func(name string) bool { return !isProxy(name) })
	u.Given = slices.DeleteFunc(u.Given, isProxy)
	if err == nil {
		err = u.Remember(applied)
	}
	if err != nil {
		fmt.Fprintln(u.CLI.Err, "WARNING:", cli.WithoutDaemon(err))
	}
}

// ensureProxy starts the proxy if the node has none. It returns nil if the node then has the wanted one.
func (u *Call) ensureProxy(ctx context.Context) error {
	api, err := cli.NewClient(u.Paths.APIHost())
	if err != nil {
		return err
	}
	defer api.Close()
	if env, err := api.Env(ctx); err == nil {
		if !isSameProxy(env, u.proxy) {
			return errNeedsRestart
		}
		return nil
	}
	env, err := api.StartOwnProxy(ctx, u.proxy)
	if cerrdefs.IsNotFound(err) {
		return errNeedsRestart
	}
	if err != nil {
		return err
	}
	fmt.Fprintf(u.CLI.Out, "Started the proxy on %s. \"%s env\" prints its settings.\n", env.Listen, u.CLI.Program())
	return nil
}

func isSameProxy(env types.ProxyEnv, want types.ProxyRequest) bool {
	listen := strings.Replace(want.Listen, "localhost:", "127.0.0.1:", 1) // as the node reports it
	sameNetworks := len(want.Networks) == 0 || slices.Equal(env.Networks, want.Networks)
	return env.Listen == listen && sameNetworks
}
