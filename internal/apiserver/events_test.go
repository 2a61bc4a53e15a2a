package apiserver

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/moby/moby/api/types/events"
	"github.com/moby/moby/client"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// created returns the event for the creation of a network.
func created(name string) events.Message {
	return events.Message{Type: events.NetworkEventType, Action: events.ActionCreate, Scope: "swarm", Actor: events.Actor{ID: usedID, Attributes: map[string]string{"name": name}}}
}

// next waits for the next event of a stream.
func next(t *testing.T, r client.EventsResult) events.Message {
	t.Helper()
	select {
	case m := <-r.Messages:
		return m
	case err := <-r.Err:
		t.Fatalf("stream ended: %v", err)
	case <-time.After(patience):
		t.Fatal("no event")
	}
	return events.Message{}
}

// ended waits for the end of a stream.
func ended(t *testing.T, r client.EventsResult) error {
	t.Helper()
	for {
		select {
		case err := <-r.Err:
			return err
		case m := <-r.Messages:
			t.Errorf("event %v, want the end", m)
		case <-time.After(patience):
			t.Fatal("stream has not ended")
		}
	}
}

// waitListeners waits until n streams are subscribed.
func (s *testServer) waitListeners(t *testing.T, n int) {
	t.Helper()
	eventually.True(t, fmt.Sprint(n, " listeners"), func() bool { return model.Subscribers(s.events) == n })
}

func TestEventsLive(t *testing.T) {
	s := serve(t, newFakeNode())
	c := s.mobyClient(t)
	s.events.Publish(created("before"))
	ctx, cancel := context.WithCancel(t.Context())
	r := c.Events(ctx, client.EventsListOptions{})
	s.waitListeners(t, 1)
	s.events.Publish(created("plain_net"))
	m := next(t, r)
	if m.Actor.Attributes["name"] != "plain_net" || m.Scope != "swarm" || m.Time == 0 || m.TimeNano/1e9 != m.Time {
		t.Errorf("got %+v, want the creation of plain_net with its time", m)
	}
	s.events.Publish(events.Message{Type: events.NodeEventType, Action: events.ActionUpdate})
	if m := next(t, r); m.Type != events.NodeEventType || m.Scope != "local" {
		t.Errorf("got %+v, want the node's update in scope local", m)
	}
	cancel()
	if err := ended(t, r); !errors.Is(err, context.Canceled) {
		t.Errorf("stream ended with %v", err)
	}
	s.waitListeners(t, 0) // the server has noticed the disconnect
}

func TestEventsPast(t *testing.T) {
	s := serve(t, newFakeNode())
	c := s.mobyClient(t)
	start := time.Now().Add(-time.Hour)
	for i := range model.EventsKept + 10 {
		at := start.Add(time.Duration(i) * time.Second)
		m := created(strconv.Itoa(i))
		m.Time, m.TimeNano = at.Unix(), at.UnixNano()
		s.events.Publish(m)
	}
	at := func(i int) string { return start.Add(time.Duration(i) * time.Second).Format(time.RFC3339Nano) }
	for _, tt := range []struct {
		since, until string
		first, last  int
	}{
		{at(0), at(1000), 10, model.EventsKept + 9}, // the ten oldest were removed
		{at(100), at(103), 100, 103},
		{"", at(12), 10, 12},
	} {
		r := c.Events(t.Context(), client.EventsListOptions{Since: tt.since, Until: tt.until})
		for i := tt.first; i <= tt.last; i++ {
			if m := next(t, r); m.Actor.Attributes["name"] != strconv.Itoa(i) {
				t.Fatalf("since %q until %q: got event %s, want %d", tt.since, tt.until, m.Actor.Attributes["name"], i)
			}
		}
		if err := ended(t, r); !errors.Is(err, io.EOF) {
			t.Errorf("stream of the past ended with %v, want EOF", err)
		}
	}
}

func TestEventsUntil(t *testing.T) {
	s := serve(t, newFakeNode())
	until := strconv.FormatFloat(float64(time.Now().Add(300*time.Millisecond).UnixNano())/1e9, 'f', 9, 64)
	r := s.mobyClient(t).Events(t.Context(), client.EventsListOptions{Until: until})
	if err := ended(t, r); !errors.Is(err, io.EOF) {
		t.Errorf("stream ended with %v, want EOF at --until", err)
	}
}

// TestEventsStop: open streams do not delay the node's stop.
func TestEventsStop(t *testing.T) {
	s := serve(t, newFakeNode())
	r := s.mobyClient(t).Events(t.Context(), client.EventsListOptions{})
	s.waitListeners(t, 1)
	s.grace = time.Hour // a stream would have it
	s.stop(t)
	if err := ended(t, r); !errors.Is(err, io.EOF) {
		t.Errorf("stream ended with %v, want EOF", err)
	}
}

func TestEventFilters(t *testing.T) {
	m := events.Message{
		Type: events.NetworkEventType, Action: events.ActionConnect, Scope: "local",
		Actor: events.Actor{ID: usedID, Attributes: map[string]string{"name": "plain_net", "container": "821f"}},
	}
	for filter, want := range map[string]bool{
		"":                               true,
		`{"type":["network"]}`:           true,
		`{"type":["node"]}`:              false,
		`{"type":["node","network"]}`:    true,
		`{"event":["connect"]}`:          true,
		`{"event":["create"]}`:           false,
		`{"scope":["local"]}`:            true,
		`{"scope":["swarm"]}`:            false,
		`{"network":["plain_net"]}`:      true,
		`{"network":["dvdq"]}`:           true,
		`{"network":["other"]}`:          false,
		`{"node":["x"]}`:                 false,
		`{"label":["container=821f"]}`:   true,
		`{"label":["container=x"]}`:      false,
		`{"image":["nginx"]}`:            false,
		`{"type":["network"],"node":[]}`: true,
	} {
		r, err := http.NewRequest(http.MethodGet, "/events", nil)
		if err != nil {
			t.Fatal(err)
		}
		r.URL.RawQuery = "filters=" + filter
		q, err := parseEventQuery(r, time.Now())
		if err != nil {
			t.Errorf("%s: %v", filter, err)
		} else if got := q.match(m); got != want {
			t.Errorf("filter %s: match %t, want %t", filter, got, want)
		}
	}
}

// TestEventFilterOfImage: an image's name matches with and without its tag.
func TestEventFilterOfImage(t *testing.T) {
	container := events.Message{Type: events.ContainerEventType, Actor: events.Actor{ID: "821f", Attributes: map[string]string{"image": "team/app:1", "name": "box"}}}
	pulled := events.Message{Type: events.ImageEventType, Actor: events.Actor{ID: "team/app:1", Attributes: map[string]string{"name": "team/app"}}}
	for term, want := range map[string]bool{"team/app:1": true, "team/app": true, "team/app:2": false, "app": false, "box": false} {
		q := eventQuery{filters: filters{"image": {term}}}
		if q.match(container) != want || q.match(pulled) != want {
			t.Errorf("filter image=%s: container %t, image %t, want %t", term, q.match(container), q.match(pulled), want)
		}
	}
}

// TestEventFilterOfAction: an event whose action has details matches the action with
// and without them.
func TestEventFilterOfAction(t *testing.T) {
	m := events.Message{Type: events.ContainerEventType, Action: events.ActionHealthStatusHealthy}
	for term, want := range map[string]bool{"health_status": true, "health_status: healthy": true, "health_status: unhealthy": false, "health": false} {
		if got := (eventQuery{filters: filters{"event": {term}}}).match(m); got != want {
			t.Errorf("filter event=%s: match %t, want %t", term, got, want)
		}
	}
}

// TestEventContentType: old clients get application/json, and clients that request
// separated records get those.
func TestEventContentType(t *testing.T) {
	s := serve(t, newFakeNode())
	s.events.Publish(created("plain_net"))
	c := s.httpClient(t)
	for _, tt := range []struct{ path, accept, want, begins string }{
		{"/events?since=1h&until=0s", "", "application/jsonl", `{"Type":"network"`},
		{"/v1.50/events?since=1h&until=0s", "", "application/json", `{"Type":"network"`},
		{"/events?since=1h&until=0s", "application/json-seq", "application/json-seq", "\x1e{"},
	} {
		req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://ovnd"+tt.path, nil)
		if err != nil {
			t.Fatal(err)
		}
		if tt.accept != "" {
			req.Header.Set("Accept", tt.accept)
		}
		resp, err := c.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		body, err := io.ReadAll(resp.Body)
		closeAtEnd(t, resp.Body)
		if ct := resp.Header.Get("Content-Type"); err != nil || ct != tt.want || !strings.HasPrefix(string(body), tt.begins) {
			t.Errorf("%s: %s, body %q, %v; want %s, %q…", tt.path, ct, body, err, tt.want, tt.begins)
		}
	}
}

// TestEventsBounded: neither a slow reader nor too many readers block the node.
func TestEventsBounded(t *testing.T) {
	l := model.NewEventLog()
	_, slow, cancel, err := model.Subscribe(l)
	if err != nil {
		t.Fatal(err)
	}
	defer cancel()
	for range model.EventsBehind + 1 {
		l.Publish(created("x"))
	}
	got := 0
	for range slow {
		got++
	}
	if got != model.EventsBehind || model.Subscribers(l) != 0 {
		t.Errorf("slow reader got %d events and %d are left subscribed; want %d and its end", got, model.Subscribers(l), model.EventsBehind)
	}
	for range model.MaxSubscribers {
		_, _, cancel, err := model.Subscribe(l)
		if err != nil {
			t.Fatal(err)
		}
		defer cancel()
	}
	if _, _, _, err := model.Subscribe(l); err == nil {
		t.Errorf("subscriber %d was let in", model.MaxSubscribers+1)
	}
}
