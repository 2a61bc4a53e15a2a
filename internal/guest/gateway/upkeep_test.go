package gateway_test

import (
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/guest/guesttest"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model"
)

// A record is the JSON of an invitation or a guest, with the names that released versions store.
type record map[string]any

func putInvitation(s *guesttest.Swarm, id string, uses int) {
	data, _ := json.Marshal(record{"ID": id, "Name": id, "Key": make([]byte, 32), "Uses": uses, "Created": time.Now()})
	s.PutRecord("ovnd/invitation/"+id+"/0", data)
}

func putGuest(s *guesttest.Swarm, invitation string, number int, r record) {
	r["InvitationID"], r["Number"] = invitation, number
	data, _ := json.Marshal(r)
	s.PutRecord(fmt.Sprintf("ovnd/guest/%s/%d", invitation, number), data)
}

// summary returns the leases, and the guests with their states.
func summary(t *testing.T, m *guesttest.Manager) string {
	guests, _ := m.Guests(t.Context())
	text := fmt.Sprint(m.Swarm.Leases())
	for _, g := range guests {
		text += " " + g.ID + ":" + g.State
	}
	return text
}

func TestSweep(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, m *guesttest.Manager) {
		m.Swarm.Edit(func(o *model.Outline) { o.Managers = append(o.Managers, model.ManagerOutline{ID: "b"}) })
		putInvitation(m.Swarm, "team", 0)
		for i, g := range []record{
			{"ID": "far", "Manager": "b"},
			{"ID": "job", "Manager": "a", "Ephemeral": true}, // their sessions have ended with this manager's last run
			{"ID": "laptop", "Manager": "a"},
		} {
			g["Connected"], g["Since"] = true, time.Now()
			putGuest(m.Swarm, "team", i+1, g)
			m.PutLease(g["ID"].(string), fmt.Sprintf(`{"Guest":%q,"Endpoint":"a"}`, g["ID"]))
		}
		m.PutLease("own", `{"Manager":"b"}`)
		m.PutLease("place", `{"Manager":"b","ServiceID":"web"}`)
		m.PutLease("orphan", `{"Guest":"gone","Endpoint":"a"}`)
		for _, step := range []struct {
			after time.Duration
			down  bool // manager b, during that time
			want  string
		}{
			{time.Second, false, "[far job laptop own place] far:connected job:disconnected laptop:disconnected"},
			{time.Minute, false, "[far job laptop own place] far:connected job:disconnected laptop:disconnected"},
			{2 * time.Minute, false, "[far laptop own place] far:connected job:disconnected laptop:disconnected"},
			{11 * time.Hour, false, "[far laptop own place] far:connected job:disconnected laptop:disconnected"},
			{2 * time.Hour, true, "[far laptop own] far:disconnected job:ended laptop:disconnected"},
			{12 * time.Hour, true, "[far own] far:disconnected job:ended laptop:disconnected"},
			{11 * time.Hour, true, "[own] far:disconnected job:ended laptop:disconnected"},
		} {
			m.Swarm.Edit(func(o *model.Outline) { o.Managers[1].Down = step.down })
			time.Sleep(step.after)
			if got := summary(t, m); got != step.want {
				t.Fatalf("after %s more:\n got %s\nwant %s", step.after, got, step.want)
			}
		}
	})
}

// Records that count an invitation's uses must outlive the pruning, or it would admit machines again.
func TestPruningKeepsUses(t *testing.T) {
	const kept = 5000
	inVirtualTime(t, func(t *testing.T, m *guesttest.Manager) {
		m.Stop()
		counts := map[string]int{"limited": 3, "open": 2, "busy": kept}
		at := time.Now().Add(-time.Hour)
		for _, id := range []string{"limited", "open", "busy"} {
			putInvitation(m.Swarm, id, map[string]int{"limited": 3}[id])
			for n := 1; n <= counts[id]; n++ {
				at = at.Add(time.Millisecond)
				putGuest(m.Swarm, id, n, record{"ID": fmt.Sprint(id, n), "Since": at, "EndReason": "left"})
			}
		}
		m.Resume()
		time.Sleep(time.Second)
		m.Stop()
		m.Resume()
		wantInvitation(t, m, "limited", types.InvitationUsedUp, 3)
		wantInvitation(t, m, "open", types.InvitationActive, 2)
		wantInvitation(t, m, "busy", types.InvitationActive, kept)
		records := m.Swarm.Records()
		delete(records, "ovnd/barrier")
		if len(records) != len(counts)+kept || records["ovnd/guest/open/1"].Data != nil || records["ovnd/guest/busy/4"].Data != nil {
			t.Errorf("%d records remain, or not the latest", len(records))
		}
	})
}

// A follower that installs a snapshot of raft reports its records one by one, in any order.
func TestSweepWaitsForAGuestsInvitation(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, m *guesttest.Manager) {
		putInvitation(m.Swarm, "other", 0) // it starts a sweep
		putGuest(m.Swarm, "team", 1, record{"ID": "early", "Since": time.Now()})
		putGuest(m.Swarm, "pruned", 1, record{"ID": "orphan", "Since": time.Now()})
		time.Sleep(time.Second)
		putInvitation(m.Swarm, "team", 0)
		time.Sleep(time.Minute)
		if got, want := summary(t, m), "[] early:disconnected"; got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	})
}

// The first manager could not record the guest's connection, and does not know that it is dead.
func TestLateManagerLeavesAMovedGuestAlone(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, a *guesttest.Manager) {
		b := a.Swarm.OfflineManager("b")
		g := joinRaw(t, b, types.InviteRequest{})
		g.link.Close()
		time.Sleep(time.Second)
		a.SetCutOff(true)
		guesttest.Check(t, g.connect(a, wire.Hello{}))
		time.Sleep(time.Second)
		guesttest.Check(t, g.connect(b, wire.Hello{}))
		time.Sleep(time.Second)
		a.SetCutOff(false)
		for range 5 { // beyond the end of the dead connection
			time.Sleep(wire.KeepAlive)
			if listed := b.WaitForState(g.id, types.GuestConnected); listed.Manager != "b" {
				t.Fatalf("the guest is listed at manager %s: %v", listed.Manager, g.end())
			}
			guesttest.Check(t, g.link.Ping())
		}
	})
}

// If the connection at the late manager is alive, two programs have the guest's key, and one has to go.
func TestLateManagerRecordsALiveConnection(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, a *guesttest.Manager) {
		b := a.Swarm.OfflineManager("b")
		first := joinRaw(t, b, types.InviteRequest{})
		second := *first
		time.Sleep(time.Second)
		a.SetCutOff(true)
		guesttest.Check(t, second.connect(a, wire.Hello{}))
		time.Sleep(time.Second)
		guesttest.Check(t, first.connect(b, wire.Hello{}))
		time.Sleep(time.Second)
		a.SetCutOff(false)
		time.Sleep(time.Second)
		guesttest.Check(t, second.link.Ping())
		guesttest.WantError(t, first.end(), nil, "another program has connected")
	})
}
