package apiserver

import (
	"net/http"
	"strings"
	"testing"
)

func TestGuestRefusesCallsOfManagers(t *testing.T) {
	left := false
	routes := GuestSwarmRoutes(func() error { left = true; return nil }, "ask a manager")
	for _, path := range []string{"/swarm/init", "/services/create", "/ovnd/invitations", "/ovnd/stack/check", "/ovnd/keys/replace"} {
		if w := postTo(routes, path); w.Code != http.StatusServiceUnavailable || !strings.Contains(w.Body.String(), "ask a manager") {
			t.Errorf("%s: %d %s", path, w.Code, w.Body)
		}
	}
	if w := postTo(routes, "/swarm/leave"); w.Code != http.StatusOK || !left {
		t.Errorf("leave: %d %s", w.Code, w.Body)
	}
}
