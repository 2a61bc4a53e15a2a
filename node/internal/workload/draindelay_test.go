package workload

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// A restarted node keeps a draining task out of its service, and waits only for the rest of its delay.
func TestRestoredDrainDelay(t *testing.T) {
	r := joinedRunner(t)
	for name, tt := range map[string]struct {
		saved drainDelay
		state state
		left  time.Duration
	}{
		"not begun":      {drainDelay{}, stateReady, 3 * time.Minute},
		"changed label":  {drainDelay{Length: new(5 * time.Minute)}, stateReady, 5 * time.Minute},
		"under way":      {drainDelay{Began: time.Now().Add(-time.Minute)}, stateDelaying, 2 * time.Minute},
		"over":           {drainDelay{Began: time.Now().Add(-time.Hour)}, stateDelaying, 0},
		"clock set back": {drainDelay{Began: time.Now().Add(time.Hour)}, stateDelaying, 3 * time.Minute},
	} {
		rec := serviceRecord()
		rec.Task.Ready, rec.Task.DrainDelay, rec.Task.Task.ServiceLabels = true, tt.saved, map[string]string{label.DrainDelay.Key: "3m"}
		saved, err := json.Marshal(rec.task(r, r.membership).recordLocked())
		if rec = new(record); err != nil || json.Unmarshal(saved, rec) != nil {
			t.Fatalf("%s: %s, %v", name, saved, err)
		}
		task := rec.task(r, r.membership)
		if _, left, _ := task.remainingDelay(); task.state != tt.state || left.Round(time.Minute) != tt.left {
			t.Errorf("%s: state %d with %v left; want %d with %v", name, task.state, left, tt.state, tt.left)
		}
	}
}

// Without the label, a task waits for its proxy and for cached DNS answers, but only while its clients have another task.
func TestDefaultDrainDelay(t *testing.T) {
	const traefik = "traefik.enable"
	r := joinedRunner(t)
	for name, tt := range map[string]struct {
		labels            map[string]string
		replica           string // where it runs; empty: there is none
		cached, nodeStops bool
		want              time.Duration
	}{
		"not looked up":           {replica: "here"},
		"cached":                  {replica: "here", cached: true, want: directory.AnswerLife},
		"cached, alone":           {cached: true},
		"proxy":                   {labels: map[string]string{traefik: "true"}, replica: "here", cached: true, want: 20 * time.Second},
		"proxy, alone":            {labels: map[string]string{traefik: "true"}},
		"label turns it off":      {labels: map[string]string{traefik: "true", label.DrainDelay.Key: "0s"}, replica: "here", cached: true},
		"label, alone":            {labels: map[string]string{label.DrainDelay.Key: "3s"}, want: 3 * time.Second},
		"both stop with a node":   {replica: "here", cached: true, nodeStops: true},
		"replica outlives a node": {replica: "there", cached: true, nodeStops: true, want: directory.AnswerLife},
	} {
		rec := serviceRecord()
		rec.Task.Ready, rec.Task.Task.ServiceID, rec.Task.Task.ServiceLabels = true, "web", tt.labels
		task := rec.task(r, r.membership)
		in := task.net.interfaces.attached()[0]
		own := &directory.Endpoint{ID: in.EndpointID, Addr: in.addr(), SandboxID: task.id, ServiceID: "web", ServiceName: "web"}
		snap, endpoints := &directory.Snapshot{ID: in.NetworkID, Answers: new(directory.Answers)}, directory.NewBuilder(0)
		endpoints.Set(own)
		if tt.replica != "" {
			sandbox := map[string]string{"here": "other"}[tt.replica]
			endpoints.Set(&directory.Endpoint{ID: "other", Addr: in.addr().Next(), SandboxID: sandbox, ServiceID: "web", ServiceName: "web"})
		}
		endpoints.Fill(snap)
		r.cfg.Overlay.Store.Publish(snap)
		if tt.cached {
			snap.Answers.Note(own)
		}
		task.state, task.delay.isCached = stateDelaying, task.net.isCached()
		if least, most := task.delayBounds(tt.nodeStops); least != tt.want || most != tt.want {
			t.Errorf("%s: from %v to %v, want %v", name, least, most, tt.want)
		}
	}
}
