package ui

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/docs"
)

// nasty is a name that would be executed if the page did not escape it.
const nasty = `<img src=x onerror="console.error(1)">`

// example returns a function that returns the state of three nodes with growing
// counters.
func example() func(context.Context) State {
	var calls atomic.Uint64
	start := time.Now()
	return func(context.Context) State {
		n := calls.Add(1)
		traffic := types.Traffic{RxPackets: n * 100, RxBytes: n * 1e6, TxPackets: n * 100, TxBytes: n * 1e5}
		addr := netip.MustParseAddr
		return State{
			Manager: true,
			Faults:  []string{"between web and db: cut", "between web and db: cut"},
			Nodes: []Node{
				{ID: "n1", Name: "alpha", IP: "192.0.2.1", Self: true, Role: "leader", State: "ready"},
				{ID: "n2", Name: "beta", IP: "192.0.2.2", Role: "worker", State: "ready"},
				{ID: "n3", Name: "gamma", IP: "192.0.2.3", Role: "worker", State: "down"},
			},
			Services: []Service{
				{ID: "s1", Name: "web", Image: "nginx:1.29", Running: 2, Desired: 3, Ports: []string{"8080 → 80/tcp"}, Networks: []string{"my_net"}},
				{ID: "s2", Name: nasty, Image: "redis", Running: 1, Desired: 1, Ports: []string{}, Networks: []string{"other"}},
			},
			Tasks: []Task{
				{ID: "t1", Name: "web.1", ServiceID: "s1", NodeID: "n1", State: "running", Since: start},
				{ID: "t2", Name: "web.2", ServiceID: "s1", NodeID: "n2", State: "running", Since: start},
				{ID: "t3", Name: "web.3", ServiceID: "s1", NodeID: "n3", State: "failed", Error: "exit status 7", Since: start},
				{ID: "t4", Name: nasty, ServiceID: "s2", NodeID: "n1", State: "running", Since: start},
			},
			Totals: Totals{
				Services: map[string]ServiceTotal{"web": {ByteRate: 2e6, Connections: 7}},
				Drops:    map[string]map[string]uint64{"": {"no_endpoint": 9}},
			},
			Graph:  smallGraph(),
			Events: []Event{{Time: start, Text: "container web.3: die, exitCode 7"}},
			Counters: types.Counters{
				Guests: &types.GuestCounters{Connected: []types.Guest{
					{ID: "g", Name: nasty, Invitation: "carol", Networks: []string{"my_net"}, From: addr("203.0.113.9"), Link: &types.GuestLink{Path: "udp", Traffic: traffic}},
				}},
				Time: start.Add(time.Duration(n) * time.Second), NodeID: "n1", Hostname: "alpha",
				Networks: []types.NetworkCounters{{ID: "x", Name: "my_net", Traffic: traffic, Drops: map[string]uint64{"no_endpoint": 4}}, {ID: "y", Name: "other"}},
				Services: []types.ServiceCounters{{ID: "s1", Name: "web", Network: "my_net", VIP: addr("10.0.1.2"), Traffic: traffic, Connections: 3, RoundTrip: 0.0002}},
				Tasks:    []types.TaskCounters{{ID: "c1", TaskID: "t1", Name: "web.1", Traffic: traffic, Networks: []types.TaskNetCounters{{Name: "my_net", Address: addr("10.0.1.3")}}}},
				Peers:    []types.PeerCounters{{IP: addr("192.0.2.2"), Traffic: traffic, RoundTrip: 0.00031}, {IP: addr("192.0.2.3")}},
				Drops:    map[string]uint64{"no_endpoint": 4},
			},
		}
	}
}

func serve(t *testing.T) (s *Server, url string) {
	t.Helper()
	s = New(example())
	srv := httptest.NewServer(s)
	t.Cleanup(srv.Close)
	return s, s.URL(srv.Listener)
}

// TestKey: only clients with the key get data, and only at names of the loopback address. The
// key is in no cookie, because browsers send these to other ports too.
func TestKey(t *testing.T) {
	s := New(example())
	srv := httptest.NewServer(s)
	defer srv.Close()
	get := func(path, key, host string) (int, string) {
		t.Helper()
		req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, srv.URL+path, nil)
		if err != nil {
			t.Fatal(err)
		}
		req.Host = host
		req.Header.Set("Authorization", "Bearer "+key)
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		body, err := io.ReadAll(resp.Body)
		if err != nil {
			t.Fatal(err)
		}
		if len(resp.Cookies()) > 0 {
			t.Errorf("%s sets the cookies %v", path, resp.Cookies())
		}
		return resp.StatusCode, string(body)
	}
	_, key, _ := strings.Cut(s.URL(srv.Listener), "#")
	_, once, _ := strings.Cut(s.BrowserURL(srv.Listener), "#")
	for _, c := range []struct {
		path, key, host string
		code            int
		body            string
	}{
		{"/", "", "", http.StatusOK, "<title>ovnd"},
		{"/state", "", "", http.StatusForbidden, "ovnd ui"},
		{"/reasons", "wrong", "", http.StatusForbidden, "ovnd ui"},
		{"/state?key=" + key, "", "", http.StatusForbidden, "ovnd ui"},
		{"/state", key, "", http.StatusOK, `"alpha"`},
		{"/state", key, "rebound.example", http.StatusForbidden, "loopback"},
		// The address of a browser's command line works only once.
		{"/state", once, "", http.StatusForbidden, "ovnd ui"},
		{"/key", once, "", http.StatusOK, key},
		{"/key", once, "", http.StatusForbidden, "ovnd ui"},
	} {
		if code, body := get(c.path, c.key, c.host); code != c.code || !strings.Contains(body, c.body) {
			t.Errorf("%s with %q at %q: %d %.200s", c.path, c.key, c.host, code, body)
		}
	}
}

// TestReasons: each drop reason that the page can show has a cause and a remedy.
func TestReasons(t *testing.T) {
	reasons := docs.DropReasons()
	for why := dataplane.DropMalformed; why <= dataplane.DropVIPFull; why++ {
		if r := reasons[why.String()]; r.Cause == "" || r.Remedy == "" || strings.ContainsAny(r.Cause+r.Remedy, "`[") {
			t.Errorf("%s: %+v", why, r)
		}
	}
}

// contrast returns the lowest contrast between text and its background on the page.
const contrast = `(() => {
  const channel = v => { v /= 255; return v <= 0.04045 ? v / 12.92 : ((v + 0.055) / 1.055) ** 2.4; };
  const luminance = c => { const [r, g, b] = c.match(/[\d.]+/g).map(Number); return 0.2126 * channel(r) + 0.7152 * channel(g) + 0.0722 * channel(b); };
  const papers = [document.documentElement, document.querySelector(".node")].map(e => luminance(getComputedStyle(e).backgroundColor));
  return Math.min(...Array.from(document.querySelectorAll("h1,h2,h3,p,td,th,li,button,small,time,label")).flatMap(e => {
    const l = luminance(getComputedStyle(e).color);
    return papers.map(p => (Math.max(l, p) + 0.05) / (Math.min(l, p) + 0.05));
  }));
})()`

// TestPage opens the page in a browser: with the keyboard, on a phone, and in light and
// dark mode. `go test -artifacts` saves screenshots.
func TestPage(t *testing.T) {
	_, url := serve(t)
	b := newBrowser(t)
	ctx, eval, until := b.ctx, b.eval, b.until
	do(ctx, t, chromedp.Navigate(url))
	until(`document.querySelectorAll(".node").length`, "3")
	until(`document.querySelector("#peers .rate").textContent.includes("Mbit/s")`, "true")
	for script, want := range map[string]string{
		`location.hash + document.cookie`:                                                                      "",
		`document.querySelectorAll("#wires path.flow").length`:                                                 "1",
		`document.querySelector("#summary").textContent`:                                                       "3 nodes, 2 services, 3 of 4 tasks running, 1 guest",
		`/carol.*bit\/smy_net203.0.113.9 · udpnever/.test(document.querySelector("#guests").textContent)`:      "true",
		`document.querySelectorAll("#map img, table img").length`:                                              "0",
		`document.querySelectorAll("#services tr")[0].children[1].textContent`:                                 "2/3",
		`document.querySelector("#services tr").textContent.includes("2/3716 Mbit/s")`:                         "true",
		`document.querySelector("#warnings").textContent`:                                                      "Fault between web and db: cut.",
		`document.querySelector("#drops .n").textContent`:                                                      "9",
		`document.querySelectorAll("#drops tr")[0].children[3].textContent.length > 10`:                        "true",
		`Array.from(document.querySelectorAll(".task.bad")).map(e => e.textContent.trim().split(" ")[0]) + ""`: "web.3",
	} {
		if got := eval(script); got != want {
			t.Errorf("%s is %q, want %q", script, got, want)
		}
	}
	screenshot(ctx, t, "wide-light")

	eval(`document.querySelector(".task.bad").focus()`)
	do(ctx, t, chromedp.KeyEvent(kb.Enter))
	until(`document.querySelector("dialog").open && document.querySelector("#facts").textContent.includes("exit status 7")`, "true")
	screenshot(ctx, t, "detail")
	do(ctx, t, chromedp.KeyEvent(kb.Escape))
	until(`document.querySelector("dialog").open`, "false")
	until(`document.activeElement.classList.contains("bad")`, "true")
	eval(`(() => { const s = document.querySelector("#network"); s.value = "other"; s.dispatchEvent(new Event("change")); })()`)
	until(`document.querySelectorAll("#services tr").length`, "1")
	eval(`(() => { const s = document.querySelector("#network"); s.value = ""; s.dispatchEvent(new Event("change")); })()`)

	for _, theme := range []string{"light", "dark"} {
		b.theme(theme)
		if got := eval(contrast + " >= 4.5"); got != "true" {
			t.Errorf("%s: the lowest contrast of a text is %s, want 4.5", theme, eval(contrast))
		}
	}
	for width, name := range map[int64]string{360: "phone-dark", 768: "tablet-dark"} {
		do(ctx, t, chromedp.EmulateViewport(width, 1000))
		if got := eval(`document.documentElement.scrollWidth`); got != eval(`innerWidth`) {
			t.Errorf("at a width of %d the page has %s pixels", width, got)
		}
		screenshot(ctx, t, name)
	}
}
