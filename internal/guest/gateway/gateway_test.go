package gateway

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/model"
)

// A memorySwarm is raft for tests in virtual time. It has the managers "here" and "there", and no networks.
type memorySwarm struct {
	Swarm
	g       *Gateway
	down    bool // manager "there"
	version uint64
	records map[string]model.Record
	leases  map[string]model.Lease
}

func newMemorySwarm() *memorySwarm {
	s := &memorySwarm{records: make(map[string]model.Record), leases: make(map[string]model.Lease)}
	s.g = New(Config{Swarm: s, Hostname: "here", Events: model.NewEventLog(), Log: slog.New(slog.DiscardHandler)})
	s.g.storeChanged(model.StoreChange{Reset: true, Manager: true})
	return s
}

func (s *memorySwarm) NodeID() string      { return "here" }
func (s *memorySwarm) HasLeader() bool     { return true }
func (s *memorySwarm) CheckManager() error { return nil }

func (s *memorySwarm) Outline() *model.Outline {
	return &model.Outline{Managers: []model.ManagerOutline{{ID: "here"}, {ID: "there", Down: s.down}}}
}

func (s *memorySwarm) UpdateRecord(_ context.Context, r model.Record) (uint64, error) {
	if s.records[r.ID].Version != r.Version {
		return 0, cerrdefs.ErrConflict
	}
	s.version++
	r.Name, r.Version = r.ID, s.version
	s.records[r.ID] = r
	s.g.storeChanged(model.StoreChange{Records: []model.Record{r}})
	return r.Version, nil
}

func (s *memorySwarm) RemoveRecord(_ context.Context, id string) error {
	s.g.storeChanged(model.StoreChange{Records: []model.Record{s.records[id]}, Removed: true})
	delete(s.records, id)
	return nil
}

func (s *memorySwarm) RemoveLease(_ context.Context, id string) error {
	s.g.storeChanged(model.StoreChange{Leases: []model.Lease{s.leases[id]}, Removed: true})
	delete(s.leases, id)
	return nil
}

func (s *memorySwarm) put(value interface{ recordName() string }) {
	data, _ := json.Marshal(value)
	s.UpdateRecord(context.Background(), model.Record{ID: value.recordName(), Data: data})
}

func (s *memorySwarm) invite(id string, uses int) {
	s.put(&invitation{ID: id, Name: id, Key: make([]byte, 32), Uses: uses, Created: time.Now()})
}

func (s *memorySwarm) lease(id string, h holder) {
	data, _ := json.Marshal(h)
	s.leases[id] = model.Lease{ID: id, Name: id, Data: data, Networks: []string{"n"}, Created: time.Now(), Addrs: map[string]netip.Prefix{}}
	s.g.storeChanged(model.StoreChange{Leases: []model.Lease{s.leases[id]}})
}

// sweepAfter returns the leases, and the guests with their states.
func (s *memorySwarm) sweepAfter(d time.Duration) string {
	time.Sleep(d)
	s.g.upkeep.sweep(context.Background())
	guests, _ := s.g.Guests(context.Background())
	text := fmt.Sprint(slices.Sorted(maps.Keys(s.leases)))
	for _, g := range guests {
		text += " " + g.ID + ":" + g.State
	}
	return text
}

func TestSweep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newMemorySwarm()
		s.invite("team", 0)
		for i, g := range []guest{
			{ID: "far", Manager: "there"},
			{ID: "job", Manager: "here", Ephemeral: true}, // their sessions have ended with this manager's last run
			{ID: "laptop", Manager: "here"},
		} {
			g.InvitationID, g.Number, g.Connected, g.Since = "team", i+1, true, time.Now()
			s.put(&g)
			s.lease(g.ID, holder{Guest: g.ID, Endpoint: "a"})
		}
		s.lease("own", holder{Manager: "there"})
		s.lease("place", holder{Manager: "there", ServiceID: "web"})
		s.lease("orphan", holder{Guest: "gone", Endpoint: "a"})
		for _, step := range []struct {
			after time.Duration
			down  bool
			want  string
		}{
			{time.Second, false, "[far job laptop own place] far:connected job:disconnected laptop:disconnected"},
			{time.Minute, false, "[far job laptop own place] far:connected job:disconnected laptop:disconnected"},
			{2 * time.Minute, false, "[far laptop own place] far:connected job:disconnected laptop:disconnected"},
			{13 * time.Hour, true, "[far laptop own] far:disconnected job:ended laptop:disconnected"},
			{12 * time.Hour, true, "[far own] far:disconnected job:ended laptop:disconnected"},
			{13 * time.Hour, true, "[own] far:disconnected job:ended laptop:disconnected"},
		} {
			s.down = step.down
			if got := s.sweepAfter(step.after); got != step.want {
				t.Fatalf("after %s more:\n got %s\nwant %s", step.after, got, step.want)
			}
		}
	})
}

// Records that count an invitation's uses must outlive the pruning, or it would admit machines again.
func TestPruningKeepsUses(t *testing.T) {
	s := newMemorySwarm()
	counts := map[string]int{"limited": 3, "open": 2, "busy": maxEndedGuests}
	at := time.Now().Add(-time.Hour)
	for _, id := range []string{"limited", "open", "busy"} {
		s.invite(id, map[string]int{"limited": 3}[id])
		for n := 1; n <= counts[id]; n++ {
			at = at.Add(time.Millisecond)
			s.put(&guest{ID: fmt.Sprint(id, n), InvitationID: id, Number: n, Since: at, EndReason: "left"})
		}
	}
	s.g.upkeep.sweep(context.Background())
	restarted := newRegistry()
	restarted.apply(model.StoreChange{Reset: true, Manager: true, Records: slices.Collect(maps.Values(s.records))})
	for id, want := range counts {
		if got := restarted.uses(id); got != want {
			t.Errorf("invitation %s has %d uses, want %d", id, got, want)
		}
	}
	if n := len(restarted.allGuests()); n != maxEndedGuests || restarted.guest("open1") != nil || restarted.guest("busy4") != nil {
		t.Errorf("%d records remain, or not the latest", n)
	}
}

func TestBadInvitations(t *testing.T) {
	outline := &model.Outline{
		Networks: []model.Network{{ID: "n1", Name: "staging"}, {ID: "n2", Name: "prod"}, {ID: "n3", Name: "ingress", Ingress: true}},
		Services: []model.ServiceOutline{{ID: "s1", Name: "db", Networks: map[string]model.ServiceNetwork{"n2": {}, "n3": {}}}},
	}
	for want, change := range map[string]func(*types.InviteRequest){
		"invalid name":      func(r *types.InviteRequest) { r.Name = "a/b" },
		"needs a network":   func(r *types.InviteRequest) { r.Networks = nil },
		"absent not found":  func(r *types.InviteRequest) { r.Networks = []string{"absent"} },
		"ingress network":   func(r *types.InviteRequest) { r.Networks = []string{"ingress"} },
		"--uses":            func(r *types.InviteRequest) { r.Uses = -1 },
		"--expires":         func(r *types.InviteRequest) { r.Expires = 1 << 62 },
		"--bandwidth":       func(r *types.InviteRequest) { r.Bandwidth = -5 },
		"--addr":            func(r *types.InviteRequest) { r.Managers = []string{"http://host"} },
		"web not found":     func(r *types.InviteRequest) { r.Replace = []string{"web"} },
		"db is on none of ": func(r *types.InviteRequest) { r.Replace = []string{"db"} },
	} {
		req := types.InviteRequest{Name: "carol", Networks: []string{"staging"}}
		change(&req)
		err := checkInvite(&req)
		if err == nil {
			_, err = newInvitation(&req, outline)
		}
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: error %v, want one with %q", req, err, want)
		}
	}
}
