package apicore

import (
	"net/http"
	"net/http/httptest"
	"testing"
)

func TestOlderThan(t *testing.T) {
	for version, order := range map[string]int{"1.24": 0, "1.24.0": 0, "1.24.": 0, "1.9": -1, "1": -1, ".": -1, "1.24.1": 1, "1.100": 1, "2": 1} {
		if older, newer := OlderThan(version, "1.24"), OlderThan("1.24", version); older != (order < 0) || newer != (order > 0) {
			t.Errorf("%s and 1.24: older %t, newer %t, want the order %d", version, older, newer, order)
		}
	}
}

func TestOldCommandIsRefused(t *testing.T) {
	for _, c := range []struct {
		agent, path string
		refused     bool
	}{
		{"ovnd/0.11.0-dev+47bbf25", "/v1.56/services", true},
		{"ovnd/dev", "/services", true},
		{"ovnd/0.11.0", "/_ping", false},
		{"ovnd/0.11.0", "/v1.56/version", false},
		{"ovnd/0.12.0-dev", "/services", false},
		{"Docker-Client/0.9.0", "/services", false},
	} {
		r := httptest.NewRequest(http.MethodGet, c.path, nil)
		r.Header.Set("User-Agent", c.agent)
		if err := refuseOldCommand(r); (err != nil) != c.refused {
			t.Errorf("%s at %s: %v", c.agent, c.path, err)
		}
	}
}
