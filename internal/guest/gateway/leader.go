package gateway

import (
	"context"
	"time"

	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/util/aligned"
	"github.com/ovnd/ovnd/internal/util/syncs"
)

// leaderInterval is how often a manager with guests checks that it has a leader.
const leaderInterval = time.Second

// watchLeader wakes the sessions when raft loses or finds its leader. It rests while there are none.
func (g *Gateway) watchLeader(ctx context.Context) {
	for {
		var again <-chan time.Time
		if g.hasSessions() {
			again = aligned.After(leaderInterval)
		}
		select {
		case <-ctx.Done():
			return
		case <-g.registered:
		case <-again:
		}
		if lost := !g.cfg.Swarm.HasLeader(); g.noLeader.Swap(lost) != lost {
			for _, s := range g.allSessions() {
				syncs.Signal(s.wake)
				g.upkeep.note(s.guestID) // it may have come while nothing could be recorded
			}
		}
	}
}

func (g *Gateway) hasSessions() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return len(g.sessions) > 0
}

// leaderNews returns the message that tells the guest of a lost or found leader, or none.
func (s *session) leaderNews() []*wire.Message {
	lost := s.g.noLeader.Load()
	if lost == s.toldNoLeader {
		return nil
	}
	s.toldNoLeader = lost
	return []*wire.Message{{Leader: &wire.Leader{Known: !lost}}}
}

// tellLeader answers a guest that looks for a better manager. Strangers always hear of no leader.
func (s *session) tellLeader() {
	known := s.g.registry.guest(s.guestID) != nil && s.g.cfg.Swarm.HasLeader()
	_ = s.link.Write(&wire.Message{Leader: &wire.Leader{Known: known}}) // the connection ends anyway
}
