package access

import (
	"context"
	"testing"

	"github.com/ovnd/ovnd/internal/policy"
)

// A node is removed while its connection is open.
func TestRemovedNodeGetsNoMoreRules(t *testing.T) {
	sent := 0
	f := NewFeed(store{}, nil, func(string) bool { return sent > 0 })
	f.report(stateWith(nil))
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	_ = f.serve(ctx, "node", func(*policy.Change) error {
		if sent++; sent > 1 {
			cancel()
		}
		f.report(stateWith(labelsFor("api")))
		return nil
	})
	if sent != 1 {
		t.Errorf("the node got %d messages, want only the one before its removal", sent)
	}
}
