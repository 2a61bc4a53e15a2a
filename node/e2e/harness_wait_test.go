package e2e

import (
	"fmt"
	"strings"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// patience is the time limit of commands and requests.
const patience = eventually.Patience

// waitPrints repeats a command until it prints want.
func (n *node) waitPrints(want string, args ...string) {
	n.t.Helper()
	eventually.NoError(n.t, fmt.Sprintf("ovnd %s prints %q", strings.Join(args, " "), want), func() error {
		out, err := n.try(args...)
		if err == nil && strings.TrimSpace(out) != want {
			err = fmt.Errorf("it prints %q", out)
		}
		return err
	})
}

// waitMentions repeats a command until its output contains text.
func (n *node) waitMentions(text string, args ...string) {
	n.t.Helper()
	eventually.NoError(n.t, fmt.Sprintf("ovnd %s mentions %q", strings.Join(args, " "), text), func() error {
		out, err := n.try(args...)
		if err == nil && !strings.Contains(out, text) {
			err = fmt.Errorf("it prints %q", out)
		}
		return err
	})
}

// waitSucceeds repeats a command until it succeeds.
func (n *node) waitSucceeds(args ...string) {
	n.t.Helper()
	eventually.NoError(n.t, "ovnd "+strings.Join(args, " "), func() error {
		_, err := n.try(args...)
		return err
	})
}

// waitAddressFree waits until a command can have an address of a network.
func (n *node) waitAddressFree(network, addr string) {
	n.t.Helper()
	n.waitSucceeds("run", "--network", network, "--ip", addr, "--", "true")
}
