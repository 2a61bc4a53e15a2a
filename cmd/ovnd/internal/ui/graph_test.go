package ui

import (
	"context"
	"fmt"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"github.com/ovnd/ovnd/api/types"
)

// connect adds a flow to a graph, and its parties and edge if they are new.
func connect(g *Graph, from, to string, port uint16, verdict, sealing string, rate float64) {
	for _, name := range []string{from, to} {
		p := Party{ID: name, Name: name, Kind: types.FlowService}
		if strings.HasPrefix(name, "guest:") {
			p.Kind = types.FlowGuest
		} else if strings.Contains(name, ".") || strings.Contains(name, "outside") {
			p.Kind = types.FlowOutside
		}
		if !slices.Contains(g.Parties, p) {
			g.Parties = append(g.Parties, p)
		}
	}
	i := slices.IndexFunc(g.Edges, func(e Edge) bool { return e.From == from && e.To == to })
	if i < 0 {
		i = len(g.Edges)
		g.Edges = append(g.Edges, Edge{From: from, To: to, Sealing: sealing, Verdicts: make(map[string]uint64)})
	}
	e := &g.Edges[i]
	e.ByteRate += rate
	e.Verdicts[verdict] += 41
	e.Flows = append(e.Flows, Flow{
		types.Flow{From: from, To: to, Port: port, Proto: "tcp", Verdict: verdict, Connections: 41, Bytes: uint64(rate * 60), First: g.Since, Last: g.Since},
		Rates{ByteRate: rate},
	})
}

// smallGraph returns five services, with each kind of edge.
func smallGraph() *Graph {
	g := &Graph{Since: time.Now(), Swarm: true, Warnings: []string{"node " + nasty + " did not answer"}}
	connect(g, "12 outside clients", "web", 80, types.VerdictOK, SealingOutside, 3e5)
	connect(g, "web", "api", 8000, types.VerdictOK, types.PacketsClear, 1e5)
	connect(g, "api", "db", 22, types.VerdictDenied, types.PacketsSealed, 0)
	connect(g, "api", "db", 5432, types.VerdictOK, types.PacketsSealed, 2e6)
	connect(g, "web", "db", 5432, types.VerdictDenied, types.PacketsSealed, 0)
	connect(g, "api", "cache", 6379, types.VerdictOK, SealingLocal, 4e3)
	connect(g, "cache", "cache", 16379, types.VerdictOK, SealingUnknown, 0)
	connect(g, "api", nasty, 80, types.VerdictRefused, SealingUnknown, 0)
	connect(g, "guest:laptop", "db", 5432, types.VerdictOK, types.PacketsSealed, 500)
	return g
}

// largeGraph returns 50 services: seven stacks of six, and eight that they share. It has a cycle.
func largeGraph(rate float64) *Graph {
	g := &Graph{Since: time.Now(), Swarm: true}
	ok := func(from, to, sealing string) {
		connect(g, from, to, 80, types.VerdictOK, sealing, rate*float64(int(1)<<(len(g.Edges)%13)))
	}
	ok("214 outside clients", "proxy", SealingOutside)
	for i, stack := range []string{"shop", "billing", "search", "media", "accounts", "reports", "support"} {
		for _, pair := range [][2]string{{"web", "api"}, {"api", "db"}, {"api", "cache"}, {"api", "queue"}, {"worker", "queue"}, {"worker", "db"}} {
			ok(stack+"_"+pair[0], stack+"_"+pair[1], []string{types.PacketsSealed, types.PacketsSealed, types.PacketsClear}[i%3])
		}
		ok("proxy", stack+"_web", types.PacketsSealed)
		ok("metrics", stack+"_api", types.PacketsSealed)
		ok(stack+"_api", "auth", types.PacketsSealed)
		ok(stack+"_worker", []string{"mail", "storage"}[i%2], SealingLocal)
	}
	ok("dashboards", "metrics", SealingLocal)
	ok("auth", "auth_db", types.PacketsSealed)
	ok("backup", "shop_db", types.PacketsSealed)
	ok("auth", "accounts_api", types.PacketsSealed)
	ok("mail", "smtp.example.com", SealingOutside)
	connect(g, "shop_web", "billing_db", 5432, types.VerdictDenied, types.PacketsSealed, 0)
	connect(g, "guest:laptop", "shop_db", 5432, types.VerdictDenied, types.PacketsSealed, 0)
	return g
}

// openGraph opens a page that shows the graphs that next returns.
func openGraph(t *testing.T, next func() *Graph) *browser {
	t.Helper()
	rest := example()
	s := New(func(ctx context.Context) State {
		st := rest(ctx)
		st.Graph = next()
		return st
	})
	srv := httptest.NewServer(s)
	t.Cleanup(srv.Close)
	b := newBrowser(t)
	do(b.ctx, t, chromedp.Navigate(s.URL(srv.Listener)))
	b.until(`document.querySelectorAll("#parties button").length > 0`, "true")
	return b
}

// texts returns a script for the sorted texts of the elements that a selector matches.
func texts(selector string) string {
	return fmt.Sprintf(`Array.from(document.querySelectorAll(%q), e => e.textContent).sort().join("|")`, selector)
}

// keyOf returns a selector for the elements of an edge.
func keyOf(from, to string) string { return fmt.Sprintf(`[data-key='[%q,%q]']`, from, to) }

func (b *browser) press(keys ...string) {
	b.t.Helper()
	for _, key := range keys {
		do(b.ctx, b.t, chromedp.KeyEvent(key))
	}
}

func TestGraph(t *testing.T) {
	var gone atomic.Bool
	b := openGraph(t, func() *Graph {
		if gone.Load() {
			return &Graph{Warnings: []string{"a guest has no flow log"}}
		}
		return smallGraph()
	})
	b.want(`document.querySelectorAll("#lines g").length`, "8")
	b.want(texts("#lines .denied"), "web → db: 0 bit/s, sealed")
	b.want(`getComputedStyle(document.querySelector("#lines .denied .line")).strokeDasharray`, "7px, 5px")
	b.want(texts("#labels .denied"), "✕ denied")
	b.want(texts("#labels .sealed"), "4.0 kbit/s|50 % failed ✕")
	b.want(texts("#lines .partly"), "api → db: 16 Mbit/s, sealed")
	b.want(`new Set(Array.from(document.querySelectorAll("#lines :is(.partly, .denied) .line"), e => getComputedStyle(e).stroke)).size`, "1")
	b.want(`Array.from(document.querySelectorAll("#labels .lock")).filter(e => e.offsetWidth).map(e => e.parentNode.className).sort()`, "clear,sealed,sealed partly")
	b.want(texts("#edges "+keyOf("api", "cache")+" .way"), SealingLocal)
	b.want(texts("#graph-warnings li"), "node "+nasty+" did not answer")
	screenshot(b.ctx, t, "five")

	// The keyboard leads from the leftmost box to a service, to its edges, and to the flows of one.
	b.eval(`document.querySelector("#verdict").focus()`)
	b.press(kb.Tab, kb.ArrowRight)
	b.want(`document.activeElement.textContent`, "web")
	b.want(texts("#parties :not(.dim)"), "12 outside clients|api|db|web")
	b.press(kb.Enter)
	b.want(texts("#edges button"), "12 outside clients → web|web → api|web → db")
	b.press(kb.Tab, kb.Tab, kb.Tab, kb.Enter)
	b.want(texts("#edge[open] h2"), "web → db")
	b.want(texts("#flows .bad"), "denied")
	b.press(kb.Escape)
	b.eval(`document.querySelector("#all-edges").click()`)

	b.click("#labels " + keyOf("api", "db"))
	b.want(`Array.from(document.querySelectorAll("#edge[open] #flows tr"), r => Array.from(r.cells, c => c.textContent).slice(2, 7)).join("|")`,
		"22,denied,41,0 B,0 bit/s|5432,ok,41,120 MB,16 Mbit/s")
	screenshot(b.ctx, t, "flows")
	b.press(kb.Escape)
	b.click("#labels .failed")
	b.want(texts("#edge[open] h2"), "api → "+nasty)
	b.want(`document.querySelectorAll("img").length`, "0")

	gone.Store(true)
	b.until(texts("#graph-warnings li"), "a guest has no flow log")
	b.want(`document.querySelectorAll("#lines g, #parties *, #labels *, #edges tr, #flows tr").length`, "0")
	b.want(`document.querySelectorAll(".node").length`, "3")
}

// click clicks the middle of an element with the mouse.
func (b *browser) click(selector string) {
	b.t.Helper()
	var x, y float64
	at := b.eval(fmt.Sprintf(`(e => { e.scrollIntoView({block: "center"}); const r = e.getBoundingClientRect(); return [r.x + r.width / 2, r.y + r.height / 2]; })(document.querySelector(%q))`, selector))
	if _, err := fmt.Sscanf(at, "%g,%g", &x, &y); err != nil {
		b.t.Fatal(err)
	}
	do(b.ctx, b.t, chromedp.MouseClickXY(x, y))
}

// overlaps counts the pairs of boxes and labels that cover each other.
const overlaps = `["#parties button", "#labels > span"].map(s => Array.from(document.querySelectorAll(s), e => e.getBoundingClientRect())).flatMap(
  list => list.flatMap((a, i) => list.slice(0, i).filter(b => a.left < b.right && b.left < a.right && a.top < b.bottom && b.top < a.bottom))).length`

// The page must not say that there are no services before it knows.
func TestNoVerdictsWhileLoading(t *testing.T) {
	srv := httptest.NewUnstartedServer(nil)
	s := New(func(ctx context.Context) State { <-ctx.Done(); return State{} })
	srv.Config.Handler = s
	srv.Start()
	t.Cleanup(srv.Close)
	b := newBrowser(t)
	do(b.ctx, t, chromedp.Navigate(s.URL(srv.Listener)))
	b.want(`["no-services", "no-guests", "no-drops"].filter(id => document.getElementById(id).offsetParent)`, "")
}

func TestAuditedEdge(t *testing.T) {
	b := openGraph(t, func() *Graph {
		g := smallGraph()
		g.Edges[1].WouldDeny, g.Edges[1].Flows[0].WouldDeny = true, true
		return g
	})
	b.want(texts("#labels .audited"), "✕ would be denied")
	screenshot(b.ctx, t, "audit")
	b.click("#labels .audited")
	b.want(texts("#flows .bad"), "ok (would be denied)")
}

func TestLargeGraph(t *testing.T) {
	var calls atomic.Int64
	var grown atomic.Bool
	b := openGraph(t, func() *Graph {
		g := largeGraph(float64(calls.Add(1)) * 100)
		if grown.Load() {
			connect(g, "media_api", "shop_cache", 6379, types.VerdictOK, types.PacketsSealed, 100)
		}
		return g
	})
	b.want(`document.querySelectorAll("#parties [data-kind=service]").length`, "50")
	b.want(overlaps, "0")
	b.want(`(e => e.scrollWidth - e.clientWidth)(document.querySelector("#graph-scroll"))`, "0")
	b.want(texts("#labels > span"), "✕ denied|✕ denied")
	screenshot(b.ctx, t, "fifty")

	// Neither other rates nor a new edge move a box by more than half its height.
	const positions = `Array.from(document.querySelectorAll("#parties button"), e => [e.offsetLeft, e.offsetTop])`
	first := b.eval(positions)
	grown.Store(true)
	b.until(fmt.Sprintf("!!document.querySelector(%q)", keyOf("media_api", "shop_cache")), "true")
	b.want(fmt.Sprintf("%s.flat().filter((v, i) => Math.abs(v - [%s][i]) > 14).length", positions, first), "0")

	b.theme("dark")
	b.click(`#parties [data-key="shop_api"]`)
	b.want(`document.querySelectorAll("#lines g:not(.dim)").length`, "6")
	b.want(overlaps, "0")
	screenshot(b.ctx, t, "fifty-chosen-dark")
	do(b.ctx, t, chromedp.EmulateViewport(360, 800))
	b.until(`document.querySelector("#scroll-hint").hidden`, "false")
	b.want(`document.documentElement.scrollWidth`, "360")
	screenshot(b.ctx, t, "fifty-phone")
}
