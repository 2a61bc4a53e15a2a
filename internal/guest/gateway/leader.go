package gateway

import (
	"context"
	"time"

	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// leaderInterval is how often a manager with guests checks that it has a leader.
const leaderInterval = time.Second

// watchLeader wakes the sessions when raft loses or finds its leader. It rests while there are none.
func (g *Gateway) watchLeader(ctx context.Context) {
	for {
		var again <-chan time.Time
		if g.hasSessions() {
			again = wakeup.AlignedAfter(leaderInterval)
		}
		select {
		case <-ctx.Done():
			return
		case <-g.registered:
		case <-again:
		}
		if lost := !g.cfg.Swarm.HasLeader(); g.noLeader.Swap(lost) != lost {
			for _, s := range g.allSessions() {
				wakeup.Signal(s.wake)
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

// tellLeader answers a guest that looks for a better manager. Strangers always hear of no leader. Only a write shows
// that there is one: a follower believes in a dead leader for some seconds.
func (s *session) tellLeader() {
	g, answer := s.g, new(wire.Leader)
	if g.registry.record(s.admission.Load().keyID) != nil && g.catchUp(g.ctx) == nil {
		answer.Known, answer.Manager = true, g.views.current().self
	}
	_ = s.link.Write(&wire.Message{Leader: answer}) // the connection ends anyway
}

// isInTouch reports whether this manager has a leader, and gossip has brought it the addresses that a guest uses at
// another manager. Gossip heals some seconds later than raft.
func (g *Gateway) isInTouch(guestID string) bool {
	g.views.refresh()
	announced, missing := g.addrsInGossip(guestID)
	// One address shows that gossip arrives. Others may never come, because a lease can outlive its endpoint.
	return (announced > 0 || missing == 0) && g.cfg.Swarm.HasLeader()
}

// addrsInGossip counts the addresses of a guest that this manager's gossip has and lacks.
func (g *Gateway) addrsInGossip(guestID string) (announced, missing int) {
	for _, l := range g.leasesOfGuest(guestID) {
		for networkID, addr := range l.Addrs {
			if g.announcedAt(networkID, addr.Addr()) != nil {
				announced++
			} else {
				missing++
			}
		}
	}
	return announced, missing
}
