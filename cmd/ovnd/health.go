package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/client"
	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/model"
)

const (
	// peersTimeout is how long `up` waits for a node to find the others.
	peersTimeout = 5 * time.Second
	// peersInterval is the time between two requests meanwhile.
	peersInterval = 20 * time.Millisecond
)

// printWarnings prints each warning, with the remedy below it.
func printWarnings(w io.Writer, warnings []types.Warning) {
	for _, warning := range warnings {
		fmt.Fprintf(w, "%s: %s.\n  %s.\n", strings.ToUpper(warning.Level), warning.Cause, warning.Remedy)
	}
}

// firstError returns the first warning that keeps the node from doing its job.
func firstError(s types.Status) (w types.Warning, ok bool) {
	i := slices.IndexFunc(s.Warnings, func(w types.Warning) bool { return w.Level == types.LevelError })
	if i < 0 {
		return w, false
	}
	return s.Warnings[i], true
}

// tellHealth prints the node's warnings. It first waits a moment for a node that is connecting, so
// that the next command finds the swarm's names.
func (c *cli) tellHealth(ctx context.Context, host string) {
	for end := time.Now().Add(peersTimeout); ; time.Sleep(peersInterval) {
		s, err := nodeStatus(ctx, host)
		if err != nil {
			return // the next command reports it
		}
		if w, _ := firstError(s); w.Code != types.WarnNoPeers || time.Now().After(end) {
			printWarnings(c.err, s.Warnings)
			return
		}
	}
}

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

// adoptNode makes `node ls` end with the warnings that the nodes have reported.
func (d *dockerCLI) adoptNode(group *cobra.Command) {
	find(group, "ls").PostRunE = func(cmd *cobra.Command, _ []string) error {
		if cmd.Flags().Changed("quiet") || cmd.Flags().Changed("format") {
			return nil
		}
		nodes, err := d.Client().NodeList(cmd.Context(), client.NodeListOptions{})
		for _, n := range nodes.Items {
			if n.Status.State != swarm.NodeStateReady {
				continue
			}
			for _, line := range model.NodeWarnings(n) {
				fmt.Fprintf(d.err, "WARNING: node %q: %s\n", n.Description.Hostname, line)
			}
		}
		return err
	}
}

// warn prints the warnings of an answer.
func (c *cli) warn(warnings []string) {
	for _, w := range warnings {
		fmt.Fprintln(c.err, "WARNING:", w)
	}
}
