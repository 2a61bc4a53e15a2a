package node

import (
	"context"
	"errors"
	"log/slog"
	"testing"

	"github.com/ovnd/ovnd/node/config"
)

// TestChooseTUN checks each mode on a machine with sandboxes and on one without.
func TestChooseTUN(t *testing.T) {
	broken := errors.New("no TUN device")
	for _, tc := range []struct {
		mode      string
		check     error
		sandboxes bool
		reason    string
		fails     bool
	}{
		{"", nil, true, "", false},
		{config.TUNAuto, broken, false, "no TUN device", false},
		{config.TUNRequire, nil, true, "", false},
		{config.TUNRequire, broken, false, "", true},
		{config.TUNNever, nil, false, "--tun never", false},
		{"perhaps", nil, false, "", true},
	} {
		n := &Node{cfg: config.Config{TUN: tc.mode}, log: slog.New(slog.DiscardHandler)}
		st, err := n.chooseTUN(func(context.Context) error { return tc.check })
		if st.Sandboxes != tc.sandboxes || st.Reason != tc.reason || (err != nil) != tc.fails {
			t.Errorf("%q, %v: %+v, %v", tc.mode, tc.check, st, err)
		}
		if tc.check != nil && err != nil && !errors.Is(err, tc.check) {
			t.Errorf("the error does not say why: %v", err)
		}
	}
}
