package demo

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"
)

const (
	faultDelay = 100 * time.Millisecond
	// slowPage is the time of a request with that delay: a round trip for the handshake, and one for the page.
	slowPage = 4 * faultDelay
)

// addFault slows the line between the two services down for the time of one request.
func (w *walk) addFault(ctx context.Context, s *stepRun) error {
	m, from := w.manager(), w.tasks[0]
	fault, request := []string{"fault", service, dnsrr, "--delay", faultDelay.String(), "--"}, []string{"time", "http://" + dnsrr + "/"}
	shownProbe := "exec " + from.short() + " ovnd " + ProbeName + " " + shown(request)
	s.command(m.Name, shown(fault)+" ovnd "+shownProbe)
	out, err := m.ovnd(ctx, slices.Concat(fault, []string{m.self, "exec", from.name, "/proc/self/exe", ProbeName}, request)...)
	if err != nil {
		return err
	}
	_, out, _ = strings.Cut(out, "\n") // the first line announces the fault
	slow, err := decode[timeAnswer](out)
	if err != nil {
		return err
	}
	s.check(fmt.Sprint("a page after ", slowPage, " or more"), slow.String(), slow.Error == "" && slow.Took >= slowPage)

	s.command(from.on.Name, shownProbe)
	seen, quick, err := eventually(ctx, changeTimeout, func(ctx context.Context) (string, bool, error) {
		after, err := quietProbe[timeAnswer](ctx, from, request...)
		return after.String(), err == nil && after.Error == "" && after.Took < slowPage, err
	})
	s.check("a page at once: the fault has ended", seen, quick)
	return err
}

func (a timeAnswer) String() string {
	if a.Error != "" {
		return a.Error
	}
	return fmt.Sprint("a page after ", a.Took.Round(time.Millisecond))
}
