package lifecycle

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
	"github.com/ovnd/ovnd/cmd/ovnd/internal/background"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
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
func newLogger(c *cli.CLI) (*slog.Logger, error) {
	var level slog.Level
	if err := level.UnmarshalText([]byte(c.LogLevel)); err != nil {
		return nil, fmt.Errorf(`--log-level: %q is not "debug", "info", "warn" or "error"`, c.LogLevel)
	}
	paths, err := c.Paths()
	if err != nil {
		return nil, err
	}
	return slog.New(slog.NewTextHandler(background.StandardError(paths), &slog.HandlerOptions{Level: level})), nil
}

// stopTimeout is longer than a node or guest takes to kill every sandbox and stop.
const stopTimeout = time.Minute

// reconnect passes the manager of the command line, and the proxy of the environment, to a member
// or guest that runs already.
func reconnect(ctx context.Context, c *cli.CLI, host, manager string) {
	req := types.ReconnectRequest{
		Manager: manager,
		Proxy:   cmp.Or(os.Getenv("HTTPS_PROXY"), os.Getenv("https_proxy")),
		NoProxy: cmp.Or(os.Getenv("NO_PROXY"), os.Getenv("no_proxy")),
	}
	if req.Manager == "" && req.Proxy == "" {
		return
	}
	api, err := cli.NewClient(host)
	if err == nil {
		defer api.Close()
		err = api.Reconnect(ctx, req)
	}
	if err != nil {
		fmt.Fprintf(c.Err, "WARNING: the node keeps its manager's address and its proxy: %v. Run \"%s down\", then this command again.\n", err, c.Program())
	}
}
