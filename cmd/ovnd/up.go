package main

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/moby/moby/api/types/swarm"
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

// statusTimeout limits a status request to a node that accepts connections but does not
// answer.
const statusTimeout = 10 * time.Second

func nodeStatus(ctx context.Context, host string) (types.Status, error) {
	api, err := newClient(host)
	if err != nil {
		return types.Status{}, err
	}
	defer api.Close()
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	return api.Status(ctx)
}

func describe(s types.Status) string {
	switch {
	case s.State == string(swarm.LocalNodeStateLocked):
		return fmt.Sprintf("node %s, in a locked swarm", s.Hostname)
	case s.Guest != nil:
		return fmt.Sprintf("guest %s, of invitation %s", s.Hostname, s.Guest.Invitation)
	case s.NodeID == "":
		return fmt.Sprintf("node %s, in no swarm", s.Hostname)
	case s.Role == "": // joining
		return fmt.Sprintf("node %s (%s), %s", s.NodeID, s.Hostname, s.State)
	default:
		return fmt.Sprintf("node %s (%s), a %s", s.NodeID, s.Hostname, s.Role)
	}
}

// stopTimeout is longer than a node or guest takes to kill every sandbox and stop.
const stopTimeout = time.Minute
