package demo

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"strings"
)

func (w *walk) pingTasks(ctx context.Context, s *stepRun) error {
	from := w.tasks[0]
	for _, to := range w.tasks[1:] {
		answer, err := probe[pingAnswer](ctx, s, from, "ping", to.addr.String())
		if err != nil {
			return err
		}
		s.equal(fmt.Sprintf("%s on %s: 2 of 2 received", to.addr, to.on.Name),
			fmt.Sprintf("%s on %s: %d of %d received", to.addr, to.on.Name, answer.Received, answer.Sent))
	}
	return nil
}

func describeDNS(a dnsAnswer) string {
	what := strings.Join(sorted(a.Answers), ", ")
	if what == "" {
		what = "no address"
	}
	return fmt.Sprintf("%s %s, by %s", a.Rcode, what, a.Server)
}

const dnsServer = "127.0.0.11:53"

// resolves waits until a name has these answers in a task, because gossip takes a
// moment.
func resolves(ctx context.Context, s *stepRun, in task, name, kind string, want []string) error {
	s.command(in.on.Name, "exec "+in.short()+" ovnd "+ProbeName+" dns "+name+" "+kind)
	expected := describeDNS(dnsAnswer{dnsServer, "NOERROR", want})
	seen, _, err := eventually(ctx, changeTimeout, func(ctx context.Context) (string, bool, error) {
		answer, err := quietProbe[dnsAnswer](ctx, in, "dns", name, kind)
		seen := describeDNS(answer)
		return seen, seen == expected, err
	})
	if err != nil {
		return err
	}
	s.equal(expected, seen)
	return nil
}

func (w *walk) names(ctx context.Context, s *stepRun) error {
	from := w.tasks[0]
	questions := []struct {
		name, kind string
		want       []string
	}{
		{service, "A", []string{w.vip.String()}},
		{"tasks." + service, "A", addresses(w.tasks)},
		{service + "." + network, "A", []string{w.vip.String()}},
		{service, "AAAA", nil},
		{w.vip.String(), "PTR", []string{service + "." + network}},
	}
	for _, q := range questions {
		if err := resolves(ctx, s, from, q.name, q.kind, q.want); err != nil {
			return err
		}
	}
	return nil
}

// turns is the number of requests for each task.
const turns = 2

func (w *walk) throughVIP(ctx context.Context, s *stepRun) error {
	for _, m := range w.machines {
		from, err := w.taskOn(m)
		if err != nil {
			return err
		}
		answer, err := probe[pingAnswer](ctx, s, from, "ping", service)
		if err != nil {
			return err
		}
		s.equal("ping: 2 of 2 received", fmt.Sprintf("ping: %d of %d received", answer.Received, answer.Sent))
		err = w.inTurn(s, turns*len(w.tasks), func(n int) ([]httpAnswer, error) {
			return probe[[]httpAnswer](ctx, s, from, "http", strconv.Itoa(n), "http://"+service+"/")
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func (w *walk) throughIngress(ctx context.Context, s *stepRun) error {
	for _, m := range w.machines {
		url := fmt.Sprintf("http://%s:%d/", m.Addr.Addr(), w.port)
		s.note("this machine $ curl " + url)
		err := w.inTurn(s, turns*len(w.tasks), func(n int) ([]httpAnswer, error) { return get(ctx, n, url), nil })
		if err != nil {
			return err
		}
	}
	return nil
}

// inTurn makes n requests and checks that all tasks answered equally often.
func (w *walk) inTurn(s *stepRun, n int, request func(n int) ([]httpAnswer, error)) error {
	pages, err := request(n)
	if err != nil {
		return err
	}
	s.check(fmt.Sprintf("%d pages", n), describe(pages), allPages(pages, n))
	var want []string
	for _, t := range w.tasks {
		want = append(want, fmt.Sprintf("%s.%d ×%d", service, t.slot, n/len(w.tasks)))
	}
	expected := strings.Join(want, ", ")
	var got []string
	for i, hits := range w.hits(pages) {
		got = append(got, fmt.Sprintf("%s.%d ×%d", service, w.tasks[i].slot, hits))
	}
	s.equal(expected, strings.Join(got, ", "))
	return nil
}

// hits counts the pages of each task: a page contains the name of its task.
func (w *walk) hits(pages []httpAnswer) []int {
	counts := make([]int, len(w.tasks))
	for i, t := range w.tasks {
		for _, p := range pages {
			if strings.Contains(p.Start, t.name) {
				counts[i]++
			}
		}
	}
	return counts
}

// allPages reports whether there are n answers, all of them with status 200.
func allPages(answers []httpAnswer, n int) bool {
	return len(answers) == n && !slices.ContainsFunc(answers, func(a httpAnswer) bool { return a.Status != http.StatusOK })
}

// describe counts equal answers, for example "10 pages, 1 connection refused".
func describe(answers []httpAnswer) string {
	counts := make(map[string]int)
	var order []string
	for _, a := range answers {
		what := a.Error
		if what == "" {
			what = "pages"
			if a.Status != http.StatusOK {
				what = fmt.Sprintf("answers with status %d", a.Status)
			}
		}
		if counts[what] == 0 {
			order = append(order, what)
		}
		counts[what]++
	}
	parts := make([]string, 0, len(order))
	for _, what := range order {
		parts = append(parts, fmt.Sprintf("%d %s", counts[what], what))
	}
	return strings.Join(parts, ", ")
}

// outside reaches a web server at an address of this machine that is not
// loopback: the internet may be out of reach, this address is not.
func (w *walk) outside(ctx context.Context, s *stepRun) error {
	addr, ok := hostAddr([]netip.Prefix{w.ingress, w.subnet})
	if !ok {
		s.skip("this machine has no address outside the demo's networks, loopback aside")
		return nil
	}
	const page = "the world outside"
	outside, stop, err := servePage(netip.AddrPortFrom(addr, 0), page)
	if err != nil {
		return err
	}
	defer stop()
	from := w.tasks[0]
	pages, err := probe[[]httpAnswer](ctx, s, from, "http", "1", "http://"+outside.String()+"/")
	if err != nil {
		return err
	}
	s.equal(page, pages[0].Start+pages[0].Error)

	inside, stop, err := servePage(netip.MustParseAddrPort("127.0.0.1:0"), page)
	if err != nil {
		return err
	}
	defer stop()
	ifaces, err := quietProbe[[]ifaceAnswer](ctx, from, "interfaces")
	if err != nil {
		return err
	}
	bridge, err := gateway(ifaces)
	if err != nil {
		return err
	}
	loopback := netip.AddrPortFrom(bridge, inside.Port()).String()
	dial, err := probe[dialAnswer](ctx, s, from, "dial", loopback)
	if err != nil {
		return err
	}
	seen := "connected"
	if dial.Error != "" {
		seen = dial.Error
	}
	s.check("this machine's own 127.0.0.1 is refused", seen, strings.Contains(seen, "connection refused"))
	return nil
}

// servePage serves a page at addr. Port 0 means any free port.
func servePage(addr netip.AddrPort, page string) (at netip.AddrPort, stop func(), err error) {
	l, err := net.ListenTCP("tcp4", net.TCPAddrFromAddrPort(addr))
	if err != nil {
		return netip.AddrPort{}, nil, err
	}
	server := &http.Server{
		ReadHeaderTimeout: probeTimeout,
		Handler:           http.HandlerFunc(func(rw http.ResponseWriter, _ *http.Request) { _, _ = fmt.Fprint(rw, page) }),
	}
	done := make(chan error, 1)
	go func() { done <- server.Serve(l) }()
	at = l.Addr().(*net.TCPAddr).AddrPort()
	return at, func() {
		if err := errors.Join(server.Close(), <-done); err != nil && !errors.Is(err, http.ErrServerClosed) {
			panic(err) // it has no other reason to end
		}
	}, nil
}
