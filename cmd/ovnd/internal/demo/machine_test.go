package demo

import (
	"testing"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/localswarm"
)

// On a busy machine the demo may read a command's output seconds after the command has ended.
func TestLateOutput(t *testing.T) {
	t.Parallel() // mostly waiting
	m := &machine{Node: &localswarm.Node{}, self: "/bin/sh"}
	if out, err := m.ovnd(t.Context(), "-c", "(sleep 2; echo late) &"); out != "late\n" || err != nil {
		t.Errorf("output %q, error %v, want the late line", out, err)
	}
}
