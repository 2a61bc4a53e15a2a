package observe

import (
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/model/policy"
)

func TestFlowTable(t *testing.T) {
	var out strings.Builder
	p, _ := newFlowPrinter(&out, "", false)
	last := time.Now().Add(-5 * time.Minute)
	err := p.print([]types.Flow{
		{From: "shop_api", To: "shop_db", Port: 5432, Proto: "tcp", Verdict: "ok", Connections: 18204, Bytes: 12e8, Last: last},
		{From: "guest:carol", To: "dns", Proto: "udp", Verdict: "refused", Connections: 1_000_005, Last: last},
		{From: "web", To: "nosuch", Verdict: "no-name", Connections: 1, Last: last},
	})
	const want = `FROM          TO        PORT    VERDICT   CONNECTIONS   BYTES   LAST
shop_api      shop_db   5432    ok        18,204        1.2GB   5 minutes ago
guest:carol   dns       */udp   refused   1,000,005     0B      5 minutes ago
web           nosuch    -       no-name   1             0B      5 minutes ago
`
	if err != nil || out.String() != want {
		t.Errorf("%v\n%s", err, &out)
	}
}

func TestFlowTimes(t *testing.T) {
	now := time.Date(2026, 3, 10, 12, 0, 0, 0, time.UTC)
	for since, want := range map[string]string{
		"30d": "Feb  8 12:00:00", "90m": "Mar 10 10:30:00", "2026-03-09": "Mar  9 00:00:00", "2026-03-09 08:15": "Mar  9 08:15:00",
		"yesterday": "want a duration", "5": "want a duration", "2027-01-01": "future", "1m": "swap them",
	} {
		f := flowsCall{since: since, until: "1h"}
		err := f.check(now)
		got := f.query.Since.Format(time.Stamp)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, want) {
			t.Errorf("--since %s: %s", since, got)
		}
	}
}

func TestSuggestion(t *testing.T) {
	s := suggestion{services: map[string]*policy.Service{
		"shop_db": {Stack: "shop"}, "shop_api": {Stack: "shop"}, "shop_any": {Stack: "shop"}, "stats": {},
	}}
	add := func(to, proto string, port uint16, sources ...string) {
		s.add(types.Flow{To: to, ToKind: types.FlowService, Proto: proto, Port: port, Sources: sources})
	}
	add("shop_db", "tcp", 5432, "shop_api", "shop_db", "invite:dba", "shop_any")
	add("shop_db", "tcp", 5432, "shop_api", "any", "*", "0.0.0.0/0", "a,b")
	add("shop_db", "tcp", 9187, "stats")
	add("shop_api", "tcp", 80)
	add("stats", "udp", 8125, "shop_api", "nodes")
	add("removed", "tcp", 80, "stats")
	var out strings.Builder
	s.print(&out)
	const want = `services:
  stats:
    deploy:
      labels:
        ovnd.allow.8125/udp: "nodes, shop_api"
---
# Stack "shop"
services:
  api:
    deploy:
      labels:
        ovnd.allow.all: "" # only its published ports and its own tasks were used
  db:
    deploy:
      labels:
        ovnd.allow.5432: "api, invite:dba, shop_any"
        ovnd.allow.9187: "stats"
`
	if _, got, _ := strings.Cut(out.String(), "\n"); got != want {
		t.Error(&out)
	}
}

// A row that sums up many ports, as of a scan, must not become a rule for all ports.
func TestSuggestionLeavesOutManyPorts(t *testing.T) {
	s := suggestion{services: map[string]*policy.Service{"shop_db": {Stack: "shop"}, "shop_ftp": {Stack: "shop"}}}
	add := func(to, proto string, port uint16, sources ...string) {
		s.add(types.Flow{To: to, ToKind: types.FlowService, Proto: proto, Port: port, Sources: sources})
	}
	add("shop_db", "tcp", 5432, "invite:dba")
	add("shop_db", "tcp", 0, "scanner", "invite:dba", "shop_db")
	add("shop_db", "udp", 0, "scanner", "a\nb")
	add("shop_ftp", "tcp", 0, "shop_db")
	var out strings.Builder
	s.print(&out)
	const want = `# Stack "shop"
services:
  db:
    deploy:
      labels:
        ovnd.allow.5432: "invite:dba"
        # Left out: many ports, which the log does not list, from "invite:dba, scanner". Add a rule for the ports that they need.
  ftp:
    deploy:
      labels:
        ovnd.allow.all: ""
        # Left out: many ports, which the log does not list, from "db". Add a rule for the ports that they need.
`
	if out.String() != want {
		t.Error(&out)
	}
}
