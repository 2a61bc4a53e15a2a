package metrics

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil/promlint"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/tcp/serving"
)

func example() types.Counters {
	rx := types.Traffic{RxPackets: 1, RxBytes: 2, TxPackets: 3, TxBytes: 4}
	return types.Counters{
		Time:     time.Now(),
		Networks: []types.NetworkCounters{{ID: "n", Name: "my_net", Traffic: rx, Wire: rx, Drops: map[string]uint64{"no_route": 5}}},
		Services: []types.ServiceCounters{{ID: "s", Name: "web", Network: "my_net", Connections: 6, RoundTrip: .001}},
		Tasks: []types.TaskCounters{
			{ID: "t", Name: "web.1.x", Service: "web", Networks: []types.TaskNetCounters{{Name: "my_net", Traffic: rx}}},
			{ID: "old", Name: "a"}, // about to end
			{ID: "new", Name: "a"},
		},
		Peers:  []types.PeerCounters{{IP: netip.MustParseAddr("192.0.2.2"), Hostname: "n2", Traffic: rx, RoundTrip: .002, Path: "direct"}},
		Drops:  map[string]uint64{"no_route": 5},
		Limits: &types.Limits{Throttled: 8},
		Guests: &types.GuestCounters{
			Connected: []types.Guest{{ID: "g", Name: "laptop", Invitation: "carol", Link: &types.GuestLink{Path: "udp", Traffic: rx}}},
			Refused:   map[string]uint64{"expired": 7},
		},
		Link: &types.GuestLink{Path: "tls", Traffic: rx},
	}
}

func scrape(t *testing.T, h http.Handler, host string) *httptest.ResponseRecorder {
	t.Helper()
	r := httptest.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+host+"/metrics", nil)
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	return w
}

// Names and help texts follow Prometheus's conventions, and the values are the node's.
func TestMetrics(t *testing.T) {
	text := scrape(t, NewHandler(example, Build{"1.2.3", "abc"}), "node").Body.String()
	for _, want := range []string{
		`ovnd_build_info{commit="abc",version="1.2.3"} 1`,
		`ovnd_network_dropped_packets_total{network="my_net",reason="no_route"} 5`,
		`ovnd_service_connections{network="my_net",service="web"} 6`,
		`ovnd_task_transmit_bytes_total{network="my_net",service="web",task="web.1.x"} 4`,
		`ovnd_peer_round_trip_seconds{hostname="n2",peer="192.0.2.2"} 0.002`,
		`ovnd_peer_direct{hostname="n2",peer="192.0.2.2"} 1`,
		`ovnd_guest_receive_bytes_total{guest="laptop",id="g",invitation="carol"} 2`,
		`ovnd_guests_refused_connections_total{reason="expired"} 7`,
		"ovnd_guests_connected 1", "ovnd_link_up 1", "ovnd_link_udp 0",
		"ovnd_throttled_bytes_total 8", "go_goroutines ",
	} {
		if !strings.Contains(text, want) {
			t.Errorf("no %s in\n%s", want, text)
		}
	}
	problems, err := promlint.New(strings.NewReader(text)).Lint()
	if err != nil || len(problems) > 0 {
		t.Errorf("promlint: %v, %v", problems, err)
	}
	promtool(t, text, "check", "metrics")
}

// promtool runs Prometheus's own checks, where it is installed.
func promtool(t *testing.T, stdin string, args ...string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), lab.Program(t, "promtool"), args...)
	cmd.Stdin = strings.NewReader(stdin)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("promtool %s: %v\n%s", strings.Join(args, " "), err, out)
	}
}

// The dashboard and the alerts use metrics that exist, and the alerts fire when they
// should.
func TestPackaging(t *testing.T) {
	const dir = "../../packaging/prometheus/"
	known := map[string]bool{"ovnd_build_info": true}
	for _, m := range all {
		known[regexp.MustCompile(`fqName: "([^"]+)"`).FindStringSubmatch(m.desc.String())[1]] = true
	}
	for _, file := range []string{"alerts.yaml", "dashboard.json"} {
		text, err := os.ReadFile(dir + file)
		if err != nil {
			t.Fatal(err)
		}
		names := regexp.MustCompile(`\bovnd_\w+`).FindAllString(string(text), -1)
		if len(names) < 3 {
			t.Errorf("%s uses %d metrics", file, len(names))
		}
		for _, name := range names {
			if !known[name] {
				t.Errorf("%s: there is no metric %s", file, name)
			}
		}
		if strings.HasSuffix(file, ".json") && !json.Valid(text) {
			t.Errorf("%s is no JSON", file)
		}
	}
	promtool(t, "", "test", "rules", dir+"alerts_test.yaml")
}

func TestCheckHost(t *testing.T) {
	h := serving.CheckHost(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	for host, want := range map[string]int{"localhost:9323": 200, "127.0.0.1:9323": 200, "[::1]:9323": 200, "example.com:9323": 403} {
		if got := scrape(t, h, host).Code; got != want {
			t.Errorf("host %s: status %d, want %d", host, got, want)
		}
	}
}
