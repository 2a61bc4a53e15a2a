package sessions

import (
	"testing"

	"github.com/ovnd/ovnd/netstack/proxy"
)

func TestProxyNeedsItsUsersPassword(t *testing.T) {
	h, other := new(Hub), new(Hub)
	h.cfg.Secret, other.cfg.Secret = "secret", "another"
	authenticate := h.Authenticate(struct{ proxy.Dialer }{})
	for password, admitted := range map[string]bool{h.password(ownUser): true, "": false, h.password("task"): false, other.password(ownUser): false} {
		if got := authenticate(ownUser, password) != nil; got != admitted {
			t.Errorf("password %q admits: %v", password, got)
		}
	}
}
