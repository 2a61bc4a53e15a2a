package netplugin

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/encap"
)

// A recorder is a Connector that notes what it is asked for. The real ones are tested with
// real nodes: see node/e2e and testdata/engines.sh.
type recorder struct {
	asked Request
	ended string
	err   error
}

func (r *recorder) Connect(_ context.Context, q Request) (Endpoint, error) {
	r.asked = q
	return Endpoint{netip.MustParsePrefix("10.0.1.9/24"), encap.MAC{2, 66, 10, 0, 1, 9}, netip.MustParseAddr("127.0.0.11")}, r.err
}

func (r *recorder) Disconnect(_ context.Context, id string) error {
	r.ended = id
	return r.err
}

func TestNetavark(t *testing.T) {
	const call = `{"container_id":"c1","container_name":"web","port_mappings":null,
		"network":{"name":"podmans","driver":"ovnd","options":{"network":"my_net"},"subnets":null},
		"network_options":{"aliases":["w","c1"],"interface_name":"eth1","static_ips":["10.0.1.9"],"static_mac":null}}`
	r := &recorder{}
	do := func(in string, args ...string) (string, error) {
		var out bytes.Buffer
		err := Netavark(t.Context(), r, "1.2", args, strings.NewReader(in), &out)
		return strings.TrimSpace(out.String()), err
	}
	got, err := do(call, "setup", "/run/netns/x")
	want := `{"dns_server_ips":["127.0.0.11"],"dns_search_domains":[],"interfaces":{"eth1":{"mac_address":"02:42:0a:00:01:09","subnets":[{"ipnet":"10.0.1.9/24"}]}}}`
	if err != nil || got != want {
		t.Errorf("setup: %s, %v", got, err)
	}
	a := r.asked
	if a.Network != "my_net" || a.Netns != "/run/netns/x" || a.Device != "eth1" || a.Name != "web" || len(a.Aliases) != 2 || a.IP.String() != "10.0.1.9" || len(a.ID) != 64 {
		t.Errorf("asked for %+v", a)
	}
	if _, err := do(call, "teardown", "/run/netns/x"); err != nil || r.ended != a.ID {
		t.Errorf("teardown of %s, want %s: %v", r.ended, a.ID, err)
	}
	r.err = errors.New("no such network")
	if got, err := do(call, "setup", "/run/netns/x"); err == nil || got != `{"error":"no such network"}` {
		t.Errorf("failed: %s, %v", got, err)
	}
	if got, err := do("", "info"); err != nil || got != `{"api_version":"1.0.0","version":"1.2"}` {
		t.Errorf("info: %s, %v", got, err)
	}
	if got, err := do(`{"name":"n","id":"7","dns_enabled":true}`, "create"); err != nil || got != `{"dns_enabled":false,"id":"7","name":"n"}` {
		t.Errorf("create: %s, %v", got, err)
	}
	for in, args := range map[string][]string{
		`{"subnets":[{"subnet":"10.9.0.0/24"}]}`: {"create"}, "nonsense": {"setup", "x"}, "": {"setup"}, "{}": {"update", "x"},
	} {
		if got, err := do(in, args...); err == nil || !strings.HasPrefix(got, `{"error":`) {
			t.Errorf("%s %v: %s, %v", in, args, got, err)
		}
	}
}

func TestDockerCalls(t *testing.T) {
	d := &Docker{Engine: func(context.Context) int { return 0 }, Log: slog.New(slog.DiscardHandler)}
	for _, tc := range []struct {
		call, body, want string
		status           int
	}{
		{"Plugin.Activate", "", `{"Implements":["NetworkDriver"]}`, 200},
		{"NetworkDriver.GetCapabilities", "", `{"ConnectivityScope":"global","Scope":"local"}`, 200},
		{"NetworkDriver.CreateNetwork", `{"NetworkID":"n","IPv4Data":[{"Pool":"0.0.0.0/0"}]}`, `{}`, 200},
		{"NetworkDriver.CreateNetwork", `{"NetworkID":"n","IPv4Data":[{"Pool":"172.18.0.0/16"}]}`, `--ipam-driver null`, 200},
		{"NetworkDriver.CreateEndpoint", `{"EndpointID":"e"}`, `"Err":"ovnd: find docker's socket`, 200},
		{"NetworkDriver.Later", `{}`, "404", http.StatusNotFound},
		{"NetworkDriver.Join", `{`, "EOF", http.StatusBadRequest},
	} {
		w := httptest.NewRecorder()
		d.ServeHTTP(w, httptest.NewRequest(http.MethodPost, "/"+tc.call, strings.NewReader(tc.body)))
		if w.Code != tc.status || !strings.Contains(w.Body.String(), tc.want) {
			t.Errorf("%s %s: %d %s", tc.call, tc.body, w.Code, w.Body)
		}
		if tc.status == 200 && !json.Valid(w.Body.Bytes()) {
			t.Errorf("%s: %s", tc.call, w.Body)
		}
	}
}

func TestNerdctlName(t *testing.T) {
	tasks := t.TempDir()
	dir := filepath.Join(tasks, "my-space", "04b37347b31f")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "config.json"), []byte(`{"ociVersion":"1.2.0","annotations":{"nerdctl/name":"web"}}`), 0o600); err != nil {
		t.Fatal(err)
	}
	for id, want := range map[string]string{"my-space-04b37347b31f": "web", "my-space-04b3": "", "04b37347b31f": ""} {
		if got := nerdctlName(tasks, id); got != want {
			t.Errorf("container %s: name %q, want %q", id, got, want)
		}
	}
}
