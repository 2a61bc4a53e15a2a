package gateway

import (
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/model"
)

const (
	// shortageTime is how long a refusal stays in the manager's status. Sidecars ask again every few seconds.
	shortageTime = 20 * time.Second
	// maxShortages limits those warnings.
	maxShortages = 16
)

// shortages are the limits that guests have recently run into. The zero value is ready, and safe for concurrent use.
type shortages struct {
	mu   sync.Mutex
	last map[model.FullError]time.Time
}

func (s *shortages) note(full model.FullError) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.last == nil {
		s.last = make(map[model.FullError]time.Time)
	}
	if _, known := s.last[full]; known || len(s.last) < maxShortages {
		s.last[full] = time.Now()
	}
}

// Warnings names the limits because of which this manager refuses guests.
func (g *Gateway) Warnings() (list []types.Warning) {
	s := &g.shortages
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.last, func(_ model.FullError, at time.Time) bool { return time.Since(at) > shortageTime })
	for full := range s.last {
		list = append(list, types.Warning{
			Code: types.WarnNoRoom, Level: types.LevelWarning,
			Cause: "Guests are refused, because " + full.Cause, Remedy: strings.ToUpper(full.Remedy[:1]) + full.Remedy[1:],
		})
	}
	slices.SortFunc(list, func(a, b types.Warning) int { return strings.Compare(a.Cause, b.Cause) })
	return list
}
