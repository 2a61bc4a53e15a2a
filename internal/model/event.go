package model

import (
	"maps"
	"slices"
	"sync"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/events"
)

// Limits of an [EventLog].
const (
	EventsKept     = 256 // past events that --since can return, as in Docker
	EventsBehind   = 256 // unread events per subscriber
	MaxSubscribers = 256 // subscribers at the same time
)

// EventLog keeps the node's latest events and sends new ones to the clients of GET
// /events. Create one with [NewEventLog].
type EventLog struct {
	mu   sync.Mutex
	past []events.Message // the latest EventsKept, oldest first
	subs map[chan events.Message]struct{}
}

// NewEventLog returns an empty log.
func NewEventLog() *EventLog {
	return &EventLog{subs: map[chan events.Message]struct{}{}}
}

// Publish adds an event and does not block. The default time is now, the default scope
// "local". A subscriber with 256 unread events is disconnected: it could not notice
// that single events are missing.
func (l *EventLog) Publish(m events.Message) {
	if m.TimeNano == 0 {
		now := time.Now()
		m.Time, m.TimeNano = now.Unix(), now.UnixNano()
	}
	if m.Scope == "" {
		m.Scope = "local"
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.past) == EventsKept {
		l.past = slices.Delete(l.past, 0, 1)
	}
	l.past = append(l.past, m)
	for sub := range l.subs {
		select {
		case sub <- m:
		default:
			delete(l.subs, sub)
			close(sub)
		}
	}
}

// Subscribe returns the past events and a channel of the new ones, without a gap or a
// duplicate in between. The channel is closed if its reader is too slow. The caller
// must call cancel.
func Subscribe(l *EventLog) (past []events.Message, live <-chan events.Message, cancel func(), err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.subs) >= MaxSubscribers {
		return nil, nil, nil, cerrdefs.ErrUnavailable.WithMessage("too many clients read events: end some of them")
	}
	sub := make(chan events.Message, EventsBehind)
	l.subs[sub] = struct{}{}
	return slices.Clone(l.past), sub, func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(l.subs, sub)
	}, nil
}

// Subscribers returns the number of subscribers.
func Subscribers(l *EventLog) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.subs)
}

// ContainerEvent returns an event of a container with Docker's attributes: the
// container's labels, image and name, and those of the action, such as "signal" for
// kill and "exitCode" for die. The node publishes create, start, kill, die, stop,
// destroy and health_status. Package apiserver publishes the events of exec and attach.
func ContainerEvent(c Container, action events.Action, attributes map[string]string) events.Message {
	all := make(map[string]string, len(c.Labels)+len(attributes)+2)
	maps.Copy(all, c.Labels)
	maps.Copy(all, attributes)
	if c.Image != "" {
		all["image"] = c.Image
	}
	all["name"] = c.Name
	return events.Message{Type: events.ContainerEventType, Action: action, Actor: events.Actor{ID: c.ID, Attributes: all}}
}
