package apiserver

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// The container-wide MAC address works in every version of the API. Only clients that could
// use its successor get a warning.
func TestLegacyMAC(t *testing.T) {
	const mac = "02:42:ac:11:00:99"
	for version, wantWarnings := range map[string]int{"1.43": 0, "1.44": 1} {
		r := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/containers/create", strings.NewReader(`{"Image": "app", "MacAddress": "`+mac+`"}`))
		r.Header.Set("Content-Type", jsonType)
		req, warnings, err := readCreate(r, version)
		if err != nil {
			t.Fatal(err)
		}
		if got := req.Networks["bridge"].MacAddress.String(); got != mac || len(warnings) != wantWarnings {
			t.Errorf("version %s: MAC address %s, warnings %q, want %s and %d", version, got, warnings, mac, wantWarnings)
		}
	}
}

// The container-wide MAC address does not add the default network to those that a client names.
func TestLegacyMACOnNamedNetwork(t *testing.T) {
	body := `{"Image": "app", "MacAddress": "02:42:ac:11:00:99", "NetworkingConfig": {"EndpointsConfig": {"inner": {}}}}`
	r := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/containers/create", strings.NewReader(body))
	r.Header.Set("Content-Type", jsonType)
	req, _, err := readCreate(r, "1.43")
	if err != nil {
		t.Fatal(err)
	}
	if len(req.Networks) != 1 || len(req.Networks["inner"].MacAddress) == 0 {
		t.Errorf("networks %+v", req.Networks)
	}
}
