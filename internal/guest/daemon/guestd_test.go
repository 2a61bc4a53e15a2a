package daemon

import (
	"errors"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/guest"
)

// node/e2e tests the daemon with a manager: TestGuestDaemon and TestWine.

func TestWarnings(t *testing.T) {
	b := new(Backend)
	b.current.Store(&link{sidecars: new(Sidecars)})
	warnings := b.warnings
	if got := warnings(guest.Status{Manager: "server:2377"}); len(got) > 0 {
		t.Errorf("connected: %v", got)
	}
	if got := warnings(guest.Status{Manager: "server:2377", NoLeader: true}); len(got) != 1 || got[0].Code != types.WarnNoLeader {
		t.Errorf("without a leader: %v", got)
	}
	got := warnings(guest.Status{Err: errors.New("no manager answers: refused\ntimeout")})
	if len(got) != 1 || got[0].Code != types.WarnNoManager || !strings.HasPrefix(got[0].String(), "No manager answers: refused; timeout. The guest") {
		t.Errorf("without a manager: %v", got)
	}
}
