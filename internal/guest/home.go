package guest

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/guest/wire"
)

// This file finds the manager to which a sidecar should move. A look asks the other managers, which tells their
// distances. If one of them ranks higher (ranking.go), its link has to pass a trial: a burst of pings (gauge.go).

const (
	// steadyTime is how long a manager has to work before a sidecar leaves a good link for it. Gossip heals in that time.
	steadyTime = 10 * time.Second
	// lookTimeout limits the questions of one look.
	lookTimeout = 2 * time.Second
)

var errBadLink = errors.New("its link is bad")

// A contact says at which address a manager has answered, and when first.
type contact struct {
	addr  string
	since time.Time
}

// findHome returns the address of the manager to which a sidecar should move, or "". settled means that further looks
// would find none either.
func (s *session) findHome() (addr string, settled bool) {
	o, ranking, fault := s.overview.Load(), s.c.identity.ranking, s.fault.Load()
	if ranking == nil || len(o.Spread) < 2 {
		return "", true
	}
	distance := s.gauge.currentDistance()
	ranking.keepOnly(o.Managers)
	ranking.note(o.Self, distance, fault == nil)
	others := slices.DeleteFunc(slices.Clone(o.Spread), func(name string) bool { return name == o.Self })
	ranksFirst := func(rivals []string) bool { return ranking.sorted(append(slices.Clone(rivals), o.Self))[0] == o.Self }
	rivals := s.notAvoided(others, fault)
	if fault == nil && distance <= nearSlack && ranksFirst(rivals) { // no other one can be much nearer
		return "", ranksFirst(others)
	}
	rivals = s.askOthers(o, rivals, fault)
	if len(rivals) == 0 || !fault.isLossy() && ranksFirst(rivals) {
		return "", fault == nil && len(rivals) == len(others)
	}
	if !fault.isLossy() {
		rivals = append(rivals, o.Self)
	}
	return s.tryBest(rivals, fault), false
}

func (s *session) notAvoided(managers []string, fault *linkFault) []string {
	limit := maxAvoidance
	if fault != nil {
		limit = hurriedAvoidance
	}
	return slices.DeleteFunc(slices.Clone(managers), func(name string) bool { return s.c.identity.ranking.avoids(name, limit) })
}

// tryBest returns the address of the best of some managers if that passes a trial, or "".
func (s *session) tryBest(managers []string, fault *linkFault) string {
	ranking := s.c.identity.ranking
	best := ranking.sorted(managers)[0]
	found, hurries := s.contacts[best], fault.isLossy() || fault != nil && ranking.standing(best).distance < slowFrom
	if !hurries && time.Since(found.since) < steadyTime {
		s.looks = 0
		return ""
	}
	delete(s.contacts, best) // if the trial or the move fails, it has to prove itself again
	tolerated := 0
	if hurries { // a sidecar with a bad link cannot wait for a perfect one
		tolerated = 1
	}
	distance, err := s.c.try(s.staying, found.addr, best, tolerated)
	if err == nil {
		if ranking.note(best, distance, true); ranking.sorted(managers)[0] == best {
			return found.addr
		}
		err = errBadLink // it is farther than at the last question
	}
	s.c.log.Debug("not moving to a manager: the test of its link has failed", "manager", best, "error", err)
	if errors.Is(err, errBadLink) && s.staying.Err() == nil {
		ranking.avoid(best)
		s.looks = 0 // for the next best
	}
	return ""
}

// try returns the distance of the manager with a name, if a burst to its address loses at most some packets. Managers
// of all versions answer pings before a hello.
func (c *Client) try(ctx context.Context, addr, name string, tolerated int) (time.Duration, error) {
	conn, err := c.dial(ctx, addr)
	if err != nil {
		return 0, errors.Join(errBadLink, err)
	}
	g := newGauge(conn)
	var r reading
	m, err := conn.askAfter(ctx, &wire.Message{AskLeader: true}, g.pong, func(ctx context.Context, link *wire.Link) error {
		if r = g.measure(ctx, link); !r.complete || r.lost > tolerated {
			return errBadLink
		}
		return nil
	})
	switch {
	case err != nil:
		return 0, err
	case m.Leader == nil || !m.Leader.Known:
		return 0, errNoLeader
	case m.Leader.Manager != name:
		return 0, errors.New(addr + " leads to another manager now")
	}
	return r.distance, nil
}

// askOthers returns those of some managers that have answered. It tries all known addresses, because a guest may reach a
// manager at another address than its peers do.
func (s *session) askOthers(o *wire.Overview, wanted []string, fault *linkFault) []string {
	if fault != nil { // their distances may have changed too; the questions get rarer while the fault lasts
		maxAge := min(max(time.Since(fault.since)/2, minAvoidance), maxAvoidance)
		maps.DeleteFunc(s.contacts, func(_ string, c *contact) bool { return c.since.Before(fault.since) || time.Since(c.since) > maxAge })
	}
	isUnknown := func(name string) bool { return s.contacts[name] == nil }
	if slices.ContainsFunc(wanted, isUnknown) {
		skip := map[string]bool{s.manager: true, o.Self: true}
		for _, name := range o.Spread {
			skip[name] = skip[name] || !slices.Contains(wanted, name)
		}
		for name, c := range s.contacts {
			skip[name], skip[c.addr] = true, true
		}
		for _, a := range s.askAll(slices.DeleteFunc(s.c.identity.managers(), func(addr string) bool { return skip[addr] })) {
			if a != nil && slices.Contains(wanted, a.name) {
				s.addContact(o, a)
			}
		}
	}
	return slices.DeleteFunc(slices.Clone(wanted), isUnknown)
}

// askAll returns the answers from some addresses. Those without one are nil.
func (s *session) askAll(addrs []string) []*candidate {
	ctx, cancel := context.WithTimeout(s.staying, lookTimeout)
	defer cancel()
	answers := make([]*candidate, len(addrs))
	var asking sync.WaitGroup
	for i, addr := range addrs {
		asking.Go(func() { answers[i], _ = s.c.askForLeader(ctx, addr) }) // the next look asks again
	}
	asking.Wait()
	return answers
}

func (s *session) addContact(o *wire.Overview, a *candidate) {
	ranking := s.c.identity.ranking
	ranking.note(a.name, a.distance, false)
	switch {
	case ranking.standing(a.name).suspect && !s.fault.Load().isLossy() && ranking.isFar(a.name, []string{o.Self}):
		ranking.avoid(a.name) // its line may still recover, so the sidecar does not settle
		delete(s.contacts, a.name)
	case s.contacts[a.name] == nil || a.manager == a.name: // a DNS name may lead to another manager next time
		s.contacts[a.name] = &contact{a.manager, time.Now()}
	}
}
