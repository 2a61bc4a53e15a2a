package apicore

import (
	"context"
	"net/http"
	"net/http/httptest"
	"testing"
)

func TestSupportedVersions(t *testing.T) {
	serve := withVersion("", func(context.Context, http.ResponseWriter, *http.Request, map[string]string) error { return nil })
	for version, supported := range map[string]bool{
		"": true, "1.24": true, "1.24.0": true, "1.24.": true, APIVersion: true, "1.9": false, "1": false, ".": false, "1.100": false, "2": false,
	} {
		r := httptest.NewRequest(http.MethodGet, "/info", nil)
		if err := serve(t.Context(), httptest.NewRecorder(), r, map[string]string{"version": version}); (err == nil) != supported {
			t.Errorf("version %q: %v", version, err)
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
