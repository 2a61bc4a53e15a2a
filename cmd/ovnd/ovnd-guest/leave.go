//go:build linux

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"

	"github.com/spf13/cobra"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/startup"
	"github.com/ovnd/ovnd/internal/host/localsock"
)

// maxErrorBody limits what is read of an error, in bytes.
const maxErrorBody = 64 << 10

// newLeaveCommand returns `swarm leave`, which the full program has from Docker's CLI.
func newLeaveCommand(c *cli.CLI) *cobra.Command {
	var force bool
	cmd := &cobra.Command{
		Use:     "leave [OPTIONS]",
		Short:   "Leave the swarm",
		Args:    cli.NoArgs,
		PreRunE: startup.NeedLocal(c),
		RunE: func(cmd *cobra.Command, _ []string) error {
			host, err := c.APIHost()
			if err != nil {
				return err
			}
			if err := leave(cmd.Context(), strings.TrimPrefix(host, "unix://"), force); err != nil {
				return err
			}
			fmt.Fprintln(c.Out, "Node left the swarm.")
			return nil
		},
	}
	cmd.Flags().BoolVarP(&force, "force", "f", false, "Force this node to leave the swarm, ignoring warnings")
	return cmd
}

// leave makes the one call of Docker's API that this program needs.
func leave(ctx context.Context, socket string, force bool) error {
	conn, err := localsock.Dial(ctx, socket)
	if err != nil {
		return errors.Join(ovnd.ErrNoNode, err)
	}
	defer conn.Close()
	transport := &http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) { return conn, nil }}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, fmt.Sprint("http://ovnd/swarm/leave?force=", force), nil)
	if err != nil {
		return err
	}
	answer, err := transport.RoundTrip(req)
	if err != nil {
		return err
	}
	defer answer.Body.Close() //nolint:errcheck // only read
	if answer.StatusCode == http.StatusOK {
		return nil
	}
	failure := struct{ Message string }{answer.Status}
	_ = json.NewDecoder(io.LimitReader(answer.Body, maxErrorBody)).Decode(&failure) // else the status is the message
	return errors.New(failure.Message)
}
