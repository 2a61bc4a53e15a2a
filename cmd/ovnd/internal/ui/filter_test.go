package ui

import (
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp/kb"

	"github.com/ovnd/ovnd/api/types"
)

const allowWeb = "ovnd service update --label-add 'ovnd.allow.5432=api,worker,web' shop_db"

// stacksGraph returns twelve services in three stacks, of which one is a Prometheus that scrapes most others.
func stacksGraph() *Graph {
	g := &Graph{Since: time.Now(), Swarm: true}
	connect(g, "shop_web", "shop_db", 5432, types.VerdictDenied, types.PacketsSealed, 0)
	g.Edges[0].Remedies = []string{allowWeb}
	for i, pair := range []string{
		"proxy shop_web", "proxy blog_web", "shop_web shop_api", "shop_api shop_db", "shop_api shop_cache", "shop_api shop_queue",
		"shop_worker shop_queue", "shop_worker shop_db", "blog_web blog_db", "blog_web blog_search", "mon_grafana mon_prometheus",
		"shop_api api.example.com",
	} {
		from, to, _ := strings.Cut(pair, " ")
		connect(g, from, to, 80, types.VerdictOK, types.PacketsSealed, float64(1000*i))
	}
	for _, to := range []string{"shop_web", "shop_api", "shop_db", "blog_web", "blog_db", "proxy"} {
		connect(g, "mon_prometheus", to, 9100, types.VerdictOK, types.PacketsSealed, 300)
	}
	connect(g, "blog_web", "blog_search", 9300, types.VerdictRefused, types.PacketsSealed, 0)
	for i := range g.Parties {
		p := &g.Parties[i]
		if stack, _, ok := strings.Cut(p.Name, "_"); ok {
			p.Stack = stack
		}
		if strings.HasSuffix(p.Name, "_db") {
			p.Rules = "ovnd.allow.5432=api,worker\novnd.allow.9100=" + nasty
		}
	}
	return g
}

// framed lists each frame with the boxes that it touches.
const framed = `Array.from(document.querySelectorAll("#frames div"), f => f.textContent + ":" + Array.from(document.querySelectorAll("#parties button")).filter(p => {
  const a = f.getBoundingClientRect(), b = p.getBoundingClientRect();
  return a.left < b.right && b.left < a.right && a.top < b.bottom && b.top < a.bottom;
}).map(p => p.textContent).sort()).sort().join("|")`

func TestTwelveServices(t *testing.T) {
	b := openGraph(t, stacksGraph)
	b.want(`document.querySelectorAll("#parties [data-kind=service]").length`, "12")
	b.want(framed, "blog:blog_db,blog_search,blog_web|mon:mon_grafana,mon_prometheus|shop:shop_api,shop_cache,shop_db,shop_queue,shop_web,shop_worker")
	b.want(overlaps, "0")
	b.want(texts("#parties .has-rules"), "blog_db|shop_db")
	b.want(texts("#labels b"), "| !")
	screenshot(b.ctx, t, "twelve")

	b.click(`#parties [data-key="mon_prometheus"]`)
	b.click("#hide")
	b.want(texts("#silent"), "The filters hide 7 of 19 edges. No connections in the last hour: web, "+nasty)
	b.want(texts("#frames div"), "blog|shop")
	screenshot(b.ctx, t, "twelve-hidden")
	b.click("#hidden-parties button")

	b.press("Q", "u", "e")
	b.want(texts("#edges button"), "shop_api → shop_queue|shop_worker → shop_queue")
	b.press(kb.Backspace, kb.Backspace, kb.Backspace, kb.Tab, kb.ArrowDown, kb.ArrowDown)
	b.until(texts("#edges button"), "blog_web → blog_search")
	b.want(texts("#edges .mark"), "! failed")
	b.press(kb.ArrowUp)
	b.until(texts("#edges button"), "shop_web → shop_db")

	b.click("#labels .denied")
	b.want(texts("#rules code"), "ovnd.allow.5432=api,worker|ovnd.allow.9100="+nasty)
	b.want(texts("#remedies code"), allowWeb)
	b.want(`document.querySelectorAll("img").length`, "0")
	screenshot(b.ctx, t, "twelve-denied")
}

func TestDeniedHost(t *testing.T) {
	const list, allow = "ovnd.egress=a.test", "ovnd service update --label-add 'ovnd.egress=a.test,api.example.com' shop_api"
	b := openGraph(t, func() *Graph {
		g := &Graph{Since: time.Now(), Swarm: true}
		connect(g, "shop_api", "api.example.com", 443, types.VerdictDenied, SealingOutside, 0)
		g.Parties[0].Egress, g.Edges[0].Remedies = list, []string{allow}
		return g
	})
	b.click("#labels .denied")
	b.want(texts("#edge-verdict"), "shop_api may reach only:")
	b.want(texts("#rules code"), list)
	b.want(texts("#remedies code"), allow)
}
