package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/background"
	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/proc/allowance"
)

const (
	// peersTimeout is how long `up` waits for a node to find the others.
	peersTimeout = 5 * time.Second
	// peersInterval is the time between two requests meanwhile.
	peersInterval = 20 * time.Millisecond
)

// PrintWarnings prints each warning, with the remedy below it.
func PrintWarnings(w io.Writer, warnings []types.Warning) {
	for _, warning := range warnings {
		fmt.Fprintf(w, "%s: %s.\n  %s.\n", strings.ToUpper(warning.Level), warning.Cause, warning.Remedy)
	}
}

// OwnWarnings returns warnings whose remedies are those of [CLI.ForThisNode].
func (c *CLI) OwnWarnings(warnings []types.Warning) []types.Warning {
	warnings = slices.Clone(warnings)
	for i := range warnings {
		warnings[i].Remedy = c.ForThisNode(warnings[i].Remedy)
	}
	return warnings
}

// FirstError returns the first warning that keeps the node from doing its job.
func FirstError(s types.Status) (w types.Warning, ok bool) {
	i := slices.IndexFunc(s.Warnings, func(w types.Warning) bool { return w.Level == types.LevelError })
	if i < 0 {
		return w, false
	}
	return s.Warnings[i], true
}

// TellHealth prints the node's warnings. It first waits a moment for a node that is connecting, so
// that the next command finds the swarm's names.
func (c *CLI) TellHealth(ctx context.Context, host string) {
	for end := time.Now().Add(peersTimeout); ; time.Sleep(peersInterval) {
		s, err := Status(ctx, host)
		if err != nil {
			return // the next command reports it
		}
		if w, _ := FirstError(s); w.Code != types.WarnNoPeers || time.Now().After(end) {
			c.TellSharedPIDs(s)
			PrintWarnings(c.Err, c.OwnWarnings(s.Warnings))
			return
		}
	}
}

// Warn prints the warnings of an answer.
func (c *CLI) Warn(warnings []string) {
	for _, w := range warnings {
		fmt.Fprintln(c.Err, "WARNING:", w)
	}
}

// Status asks the node or guest at host for its status.
func Status(ctx context.Context, host string) (types.Status, error) {
	api, err := NewClient(host)
	if err != nil {
		return types.Status{}, err
	}
	defer api.Close()
	return background.StatusOf(ctx, api)
}

// Describe returns a node's or guest's name and role, as part of a sentence.
func Describe(s types.Status) string {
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

// AccessEnded reports whether a guest needs a new invitation.
func AccessEnded(s types.Status) bool { return s.State == "error" }

// GuestConnection returns a guest's manager and the path to it, or why there is none.
func GuestConnection(s types.Status) string {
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

// EndedError says why a guest's access has ended.
func EndedError(s types.Status) error {
	return fmt.Errorf("%s\nTo use a new invitation: ovnd up --join TOKEN", s.Error)
}

// Silence is the time after which a command says that the node does not answer.
var Silence = 5 * time.Second

// WatchSilence tells the user if the node does not answer while a command runs: its process is
// stopped, or the machine is overloaded. The command goes on waiting, because the answer may
// still come. Call the returned function when the command has ended.
func (c *CLI) WatchSilence(ctx context.Context) (end func()) {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		if !backoff.Sleep(ctx, Silence) || !c.asks.Load() || c.Remote() {
			return
		}
		asked, stop := context.WithTimeout(ctx, Silence)
		defer stop()
		if err := c.engine().Ping(asked); errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil {
			host, _ := c.APIHost() // Ping has resolved it
			fmt.Fprintf(c.Err, "The node at %s accepts connections but does not answer: its process may be stopped (\"kill -CONT PID\" resumes it), or the machine is overloaded. Still waiting; press Ctrl-C to give up.\n", host)
		}
	}()
	return cancel
}

// TellSharedPIDs warns if the node's containers see other processes.
func (c *CLI) TellSharedPIDs(s types.Status) {
	if s.TUN.SharedPIDs {
		c.Warn([]string{allowance.SharedPIDs})
	}
}
