package diagnose

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/tcp/listeners"
)

var (
	dbAddr  = netip.MustParseAddr("10.0.1.7")
	farAddr = netip.MustParseAddr("10.0.2.7")
)

// viewWith returns a manager's view in which every task has these sockets, such as "tcp 0.0.0.0:80".
func viewWith(sockets ...string) View {
	return View{
		Names: func() []Name {
			return []Name{
				{Name: "shop_db", Network: "front", Service: "shop_db"},
				{Name: "postgres", Network: "back", Service: "shop_db"},
				{Name: "api", Network: "front", Service: "api"},
				{Name: "far", Network: "back", Service: "far", Addr: farAddr},
				{Name: "alone", Service: "alone"},
			}
		},
		OpenPorts: func(context.Context, string, Attempt) (p Ports, err error) {
			for _, s := range sockets {
				protocol, addr, _ := strings.Cut(s, " ")
				p.Sockets = append(p.Sockets, listeners.Socket{Protocol: protocol, Addr: netip.MustParseAddrPort(addr)})
			}
			return p, nil
		},
		NodeDown: func(task string) bool { return task == "lost.1" },
	}
}

func attempt(outcome Outcome, ping *types.PingEndpoint) Attempt {
	return Attempt{Addr: dbAddr, Name: "db.1." + strings.Repeat("x", 25), Node: "n2", Outcome: outcome, Ping: ping}
}

func inside(attempts ...Attempt) *Trace {
	return &Trace{Networks: []string{"front"}, Network: "front", Addrs: []netip.Addr{dbAddr}, Attempts: attempts}
}

func outside(addr netip.Addr, outcomes ...Outcome) *Trace {
	t := &Trace{Networks: []string{"front"}}
	for _, outcome := range outcomes {
		t.Addrs, t.Attempts = append(t.Addrs, addr), append(t.Attempts, Attempt{Addr: addr, Outcome: outcome})
	}
	return t
}

// expect checks the steps, written one a line as "RESULT STEP: TEXT | REMEDY", and that only the last one can fail.
func expect(t *testing.T, r types.CheckResponse, pattern string) {
	t.Helper()
	var text strings.Builder
	for i, s := range r.Steps {
		fmt.Fprintf(&text, "%s %s: %s | %s\n", s.Result, s.Step, s.Text, s.Remedy)
		if failed := s.Result == types.CheckFail; failed != (!r.OK && i == len(r.Steps)-1) {
			t.Errorf("step %d is %s, and OK is %v", i, s.Result, r.OK)
		}
	}
	if !regexp.MustCompile(pattern).MatchString(text.String()) || r.OK == strings.Contains(pattern, "fail ") {
		t.Errorf("want %q, got\n%s", pattern, &text)
	}
}

func TestExplain(t *testing.T) {
	pong, silence := &types.PingEndpoint{RoundTrip: 0.001, PathMTU: 1450}, &types.PingEndpoint{Error: noAnswer}
	unknown, public := outside(netip.Addr{}), netip.MustParseAddr("192.0.2.1")
	brokenVIP := inside(attempt(Answered, pong))
	brokenVIP.VIP = &Attempt{Addr: farAddr, Outcome: Silent}
	for _, c := range []struct {
		name, host, protocol string
		trace                *Trace
		sockets              []string
		want                 string
	}{
		{"works", "db", "tcp", inside(attempt(Answered, pong)), nil, `ok path: to node n2: 1ms, MTU 1450.*\nok port: db.1 answers`},
		{"works without ping", "db", "tcp", inside(attempt(Answered, silence)), nil, `ok port`},
		{"other network", "tasks.FAR.", "tcp", unknown, nil, `fail network: .*front.*back.*--network-add back web`},
		{"address on another network", "10.0.2.7", "tcp", outside(farAddr, Silent), nil, `fail network: .*back`},
		{"no network", "alone", "tcp", unknown, nil, `fail network: .*alone is on no network.*--network-add front alone`},
		{"alias on another network", "postgres", "tcp", unknown, nil, `fail name: .*only on network back \| Use the name shop_db`},
		{"typo", "aip", "tcp", unknown, nil, `fail name: .*Did you mean api\?`},
		{"typo for another network", "fat", "tcp", unknown, nil, `fail name: .*Did you mean far \(on network back\)\?`},
		{"no stack prefix", "db", "tcp", unknown, nil, `fail name: .*Did you mean shop_db\?`},
		{"nothing near", "zebra", "tcp", unknown, nil, `fail name: .*Check the spelling`},
		{"name not learned", "api", "tcp", unknown, nil, `fail name: .*7946`},
		{"internal", "example.com", "tcp", &Trace{Internal: true}, nil, `fail network: .*--internal`},
		{"not ready", "api", "tcp", &Trace{Network: "front"}, nil, `fail tasks: no ready task of api`},
		{"rule", "db", "tcp", inside(Attempt{Outcome: Denied, Detail: "no: add web"}), nil, `fail rules: no \| Add web`},
		{"path", "db", "tcp", inside(attempt(Silent, silence)), nil, `fail path: db.1 on node n2 .*4789`},
		{"no session", "db", "tcp", inside(attempt(Silent, &types.PingEndpoint{Session: "none: clocks"})), nil, `fail path: .*no session.*clocks`},
		{"node down", "db", "tcp", inside(Attempt{Name: "lost.1", Outcome: Silent}), nil, `fail path: .*the node is down`},
		{"unused address", "10.0.1.7", "tcp", inside(Attempt{Addr: dbAddr, Outcome: Failed}), nil, `fail path: .*has this address`},
		{"full backlog", "db", "tcp", inside(attempt(Silent, pong)), []string{"tcp [::]:80"}, `fail port: .*backlog`},
		{"closed", "db", "tcp", inside(attempt(Refused, pong)), []string{"udp 0.0.0.0:80", "tcp [::]:90", "tcp 0.0.0.0:90", "tcp 127.0.0.1:5"}, `fail port: .*open: 90, 80/udp \|`},
		{"loopback", "db", "tcp", inside(attempt(Refused, pong)), []string{"tcp [::1]:80"}, `fail port: .*loopback address, \[::1\]:80`},
		{"other address", "db", "tcp", inside(attempt(Refused, pong)), []string{"tcp 10.0.2.7:80"}, `fail port: .*10.0.2.7:80, but not on 10.0.1.7`},
		{"replicas differ", "db", "tcp", inside(attempt(Answered, pong), attempt(Refused, nil)), nil, `fail port: .*works with 1 of 2`},
		{"only the VIP", "db", "tcp", brokenVIP, nil, `fail port: .*virtual address 10.0.2.7`},
		{"silent UDP server", "db", "udp", inside(attempt(Silent, pong)), []string{"udp 0.0.0.0:80"}, `ok port: db.1 listens`},
		{"no UDP server", "db", "udp", inside(attempt(Silent, pong)), []string{"tcp 0.0.0.0:80"}, `fail port: port 80/udp`},
		{"UDP path", "db", "udp", inside(attempt(Silent, silence)), nil, `fail path`},
		{"one address outside", "example.com", "tcp", outside(public, Failed, Answered), nil, `ok port`},
		{"refused outside", "example.com", "tcp", outside(public, Failed, Refused), nil, `fail port`},
		{"silent outside", "example.com", "tcp", outside(public, Silent), nil, `fail path`},
		{"UDP outside", "example.com", "udp", outside(public, Silent), nil, `warn port`},
		{"wildcard DNS", "far", "tcp", outside(public, Answered), nil, `warn name: far leads to 192.0.2.1, and not to far on network back`},
		{"escape sequences", "db", "tcp", inside(Attempt{Outcome: Denied, Detail: "\x1b[2J\n: \u009b"}), nil, `fail rules: \?\[2J\? \| \?+\n`},
	} {
		t.Run(c.name, func(t *testing.T) {
			req := types.CheckRequest{Host: c.host, Port: 80, Protocol: c.protocol}
			expect(t, Explain(t.Context(), viewWith(c.sockets...), req, []Source{{Name: "web.1", Service: "web", Trace: c.trace}}), c.want)
		})
	}
}

func TestExplainSeveralSources(t *testing.T) {
	good := Source{Name: "web.1", Node: "n1", Trace: inside(attempt(Answered, nil))}
	bad := Source{Name: "web.2", Node: "n2", Trace: inside(attempt(Silent, nil))}
	down := Source{Name: "web.3", Node: "n3", Err: errors.New("the node is down")}
	for pattern, sources := range map[string][]Source{
		`(?s)^ok source: web.2 on node n2; it works from web.1 on node n1.*fail path`: {good, bad, good},
		`^ok source: web.1 on node n1 \| \nwarn source: cannot try from web.3`:        {down, good},
		`^warn source: .*\nfail source: .*the node is down`:                           {down, down},
	} {
		expect(t, Explain(t.Context(), viewWith(), types.CheckRequest{Host: "db", Port: 80, Protocol: "tcp"}, sources), pattern)
	}
}
