package observe

import (
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/api/types"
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
