package main

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/ovnd/ovnd/api/types"
)

// givenFlags returns the names of the options on the command line, except those that
// only matter when a node joins.
func givenFlags(cmd *cobra.Command) (given []string) {
	cmd.LocalNonPersistentFlags().VisitAll(func(f *pflag.Flag) {
		if f.Changed && !strings.HasPrefix(f.Name, "join") {
			given = append(given, f.Name)
		}
	})
	return given
}

// newLogger returns the node's log. It writes to standard error, which is the log file if
// the node runs in the background.
func newLogger(c *cli) (*slog.Logger, error) {
	var level slog.Level
	if err := level.UnmarshalText([]byte(c.logLevel)); err != nil {
		return nil, fmt.Errorf(`--log-level: %q is not "debug", "info", "warn" or "error"`, c.logLevel)
	}
	paths, err := c.paths()
	if err != nil {
		return nil, err
	}
	return slog.New(slog.NewTextHandler(standardError(paths), &slog.HandlerOptions{Level: level})), nil
}

// stopTimeout is longer than a node or guest takes to kill every sandbox and stop.
const stopTimeout = time.Minute

// reconnect passes the manager of the command line, and the proxy of the environment, to a member
// or guest that runs already.
func reconnect(ctx context.Context, c *cli, host, manager string) {
	req := types.ReconnectRequest{
		Manager: manager,
		Proxy:   cmp.Or(os.Getenv("HTTPS_PROXY"), os.Getenv("https_proxy")),
		NoProxy: cmp.Or(os.Getenv("NO_PROXY"), os.Getenv("no_proxy")),
	}
	if req.Manager == "" && req.Proxy == "" {
		return
	}
	api, err := newClient(host)
	if err == nil {
		defer api.Close()
		err = api.Reconnect(ctx, req)
	}
	if err != nil {
		fmt.Fprintf(c.err, "WARNING: the node keeps its manager's address and its proxy: %v. Run \"%s down\", then this command again.\n", err, c.program())
	}
}
