package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/api/types"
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

// warn prints the warnings of an answer.
func (c *cli) warn(warnings []string) {
	for _, w := range warnings {
		fmt.Fprintln(c.err, "WARNING:", w)
	}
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

// accessEnded reports whether a guest needs a new invitation.
func accessEnded(s types.Status) bool { return s.State == "error" }

// guestConnection returns a guest's manager and the path to it, or why there is none.
func guestConnection(s types.Status) string {
	g := s.Guest
	if g.Manager == "" {
		return strings.TrimSuffix("not connected: "+s.Error, ": ")
	}
	text := g.Manager + ", over " + strings.ToUpper(g.Link.Path)
	if g.Link.RoundTrip > 0 {
		text += fmt.Sprintf(", %.3g ms", 1000*g.Link.RoundTrip)
	}
	return text
}

// endedError says why a guest's access has ended.
func endedError(s types.Status) error {
	return fmt.Errorf("%s\nTo use a new invitation: ovnd up --join TOKEN", s.Error)
}
