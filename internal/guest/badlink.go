package guest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// This file judges the link that a sidecar uses.

// The pause between two bursts on that link grows from minBurstPause to maxBurstPause, while they bring no news.
const (
	minBurstPause = 2 * time.Second
	maxBurstPause = 20 * time.Second
)

// A linkFault says what is wrong with a link. It never changes.
type linkFault struct {
	lossy bool // or else it is slow
	text  string
	since time.Time
}

func (f *linkFault) isLossy() bool { return f != nil && f.lossy }

// inheritFault keeps the warning of a link that has broken, until a burst on the next one to that manager ends it.
func (s *session) inheritFault(last *session) {
	if last != nil && last.manager == s.manager && last.fault.Load() != nil {
		s.fault.Store(last.fault.Load())
		wakeup.Signal(s.gauge.doubt)
	}
}

// watchQuality keeps the session's fault current until ctx ends.
func (s *session) watchQuality(ctx context.Context) {
	for pauses := backoff.New(minBurstPause, maxBurstPause); ; {
		if !s.fault.Load().isLossy() { // a few keep-alives cannot show that loss has ended
			select {
			case <-ctx.Done():
				return
			case <-s.gauge.doubt:
			}
		}
		before := s.gauge.currentDistance()
		r := s.gauge.measure(ctx, s.link)
		if ctx.Err() == nil && (s.judge(r) || r.distance > before) {
			pauses.Reset()
			wakeup.Signal(s.managerNews)
		}
		if !pauses.Wait(ctx) {
			return
		}
	}
}

// judge sets the session's fault by a reading, and reports whether its kind has changed.
func (s *session) judge(r reading) bool {
	old, next := s.fault.Load(), &linkFault{since: time.Now()}
	switch {
	case r.isLossy():
		next.lossy, next.text = true, fmt.Sprintf("has lost %d of %d packets", r.lost, r.packets)
	case !r.complete, old.isLossy() && r.losses() > 0:
		return false
	case r.distance >= slowFrom:
		next.text = fmt.Sprint("has a round trip of ", r.distance.Round(time.Millisecond))
	default:
		if s.fault.Store(nil); old != nil {
			s.c.log.Info("the link to the manager is good again", "manager", s.manager)
		}
		return old != nil
	}
	changed := old == nil || old.lossy != next.lossy
	if changed {
		s.c.log.Warn("the link to the manager is bad: check the network between them. The sidecar moves if another manager has a good link",
			"manager", s.manager, "reason", "it "+next.text)
	} else {
		next.since = old.since
	}
	s.fault.Store(next)
	return changed
}

// avoidIfBad makes the sidecar stay away from the manager of a session that has ended, if its link was at fault.
func (s *session) avoidIfBad() {
	o, id := s.overview.Load(), s.c.identity
	if id.ranking == nil || o == nil || len(o.Spread) < 2 {
		return
	}
	why, lossy := context.Cause(s.ctx), s.fault.Load().isLossy()
	if lossy || errors.Is(why, errSilent) || s.gauge.currentDistance() > s.distance+ackDelay {
		id.ranking.avoid(o.Self)
	}
	mayBeBetter := func(name string) bool { return !id.ranking.standing(name).suspect }
	if lossy && !errors.Is(why, errMoved) && slices.ContainsFunc(o.Spread, mayBeBetter) {
		id.postpone(s.manager)
	}
}
