package e2e

import (
	"fmt"
	"strings"
	"time"
)

// patience is the timeout for events that, on an idle machine, take some seconds, or at
// most a minute after a node has died.
const patience = 3 * time.Minute

// eventually waits for a condition. It checks often, so that a fast machine does not
// wait longer than necessary.
func (n *node) eventually(what string, cond func() error) {
	n.t.Helper()
	n.eventuallyWithin(patience, what, cond)
}

// eventuallyWithin is eventually with another timeout.
func (n *node) eventuallyWithin(patience time.Duration, what string, cond func() error) {
	n.t.Helper()
	deadline := time.Now().Add(patience)
	pause := 5 * time.Millisecond
	for {
		began := time.Now()
		err := cond()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			n.t.Fatalf("not within %v: %s: %v", patience, what, err)
		}
		// A condition that starts a command costs CPU time, which the nodes need to fulfil it.
		rest := min(2*time.Since(began), 500*time.Millisecond)
		time.Sleep(max(pause, rest))
		pause = min(2*pause, 200*time.Millisecond)
	}
}

// waitPrints repeats a command until it prints want.
func (n *node) waitPrints(want string, args ...string) {
	n.t.Helper()
	n.eventually(fmt.Sprintf("ovnd %s prints %q", strings.Join(args, " "), want), func() error {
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
	n.eventually(fmt.Sprintf("ovnd %s mentions %q", strings.Join(args, " "), text), func() error {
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
	n.eventually("ovnd "+strings.Join(args, " "), func() error {
		_, err := n.try(args...)
		return err
	})
}

// waitAddressFree waits until a command can have an address of a network.
func (n *node) waitAddressFree(network, addr string) {
	n.t.Helper()
	n.waitSucceeds("run", "--network", network, "--ip", addr, "--", "true")
}
