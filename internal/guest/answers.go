package guest

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// reportPause follows each report of DNS answers. It keeps them far below the manager's limit for a guest's requests.
const reportPause = 200 * time.Millisecond

// unreported has the tasks that the guest's DNS answers have named since its last report: at most each address of its
// networks once. The manager acknowledges drains for its guests, and has to know which tasks they may have cached.
type unreported struct {
	news chan struct{} // has an element if tasks was added to

	mu    sync.Mutex
	tasks map[string]map[netip.Addr]bool // by network ID
}

// answersOf returns the table in which resolvers note their answers about a network.
func (u *unreported) answersOf(networkID string) *directory.Answers {
	return &directory.Answers{Report: func(ep *directory.Endpoint) {
		u.mu.Lock()
		defer u.mu.Unlock()
		if u.tasks == nil {
			u.tasks = make(map[string]map[netip.Addr]bool)
		}
		if u.tasks[networkID] == nil {
			u.tasks[networkID] = make(map[netip.Addr]bool)
		}
		u.tasks[networkID][ep.Addr] = true
		wakeup.Signal(u.news)
	}}
}

// take returns the next report.
func (u *unreported) take() (messages []*wire.Message) {
	u.mu.Lock()
	defer u.mu.Unlock()
	for id, addrs := range u.tasks {
		for part := range slices.Chunk(slices.Collect(maps.Keys(addrs)), wire.MaxAnswered) {
			messages = append(messages, &wire.Message{Answered: &wire.Answered{Network: id, Tasks: part}})
		}
	}
	u.tasks = nil
	return messages
}

// reportAnswers sends the reports until ctx ends.
func (s *session) reportAnswers(ctx context.Context) {
	for {
		select {
		case <-s.c.networks.unreported.news:
		case <-ctx.Done():
			return
		}
		if s.link.Write(s.c.networks.unreported.take()...) != nil || !backoff.Sleep(ctx, reportPause) {
			return
		}
	}
}
