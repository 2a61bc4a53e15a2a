package apiserver

import (
	"context"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/distribution/reference"
	mobytypes "github.com/moby/moby/api/types"
	"github.com/moby/moby/api/types/events"
	"github.com/moby/moby/client/pkg/versions"
	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/daemon/server/httputils/contenttype"

	"github.com/ovnd/ovnd/internal/model"
)

// publishPrune publishes the end of a prune, which has freed some bytes.
func publishPrune(l *model.EventLog, kind events.Type, freed uint64) {
	l.Publish(events.Message{Type: kind, Action: events.ActionPrune, Actor: events.Actor{
		Attributes: map[string]string{"reclaimed": strconv.FormatUint(freed, 10)},
	}})
}

// eventQuery is the parsed query of GET /events. A zero time means no bound.
type eventQuery struct {
	since, until time.Time
	filters      filters
}

func parseEventQuery(r *http.Request, now time.Time) (eventQuery, error) {
	var q eventQuery
	var err error
	query := r.URL.Query()
	for _, p := range []struct {
		name string
		dst  *time.Time
	}{{"since", &q.since}, {"until", &q.until}} {
		if s := query.Get(p.name); s != "" {
			if *p.dst, err = parseTime(s, now); err != nil {
				return q, invalid("invalid value for '%s': %w", p.name, err)
			}
		}
	}
	if !q.until.IsZero() && q.until.Before(q.since) {
		return q, invalid("`since` time (%s) cannot be after `until` time (%s)", query.Get("since"), query.Get("until"))
	}
	q.filters, err = parseFilters(query.Get("filters"), "config", "container", "daemon", "event", "image", "label",
		"network", "node", "plugin", "scope", "secret", "service", "type", "volume")
	return q, err
}

// wantsPast reports whether a past event matches the query.
func (q eventQuery) wantsPast(m events.Message) bool {
	t := time.Unix(0, m.TimeNano)
	wantsHistory := !q.since.IsZero() || !q.until.IsZero()
	tooNew := !q.until.IsZero() && t.After(q.until)
	return wantsHistory && !t.Before(q.since) && !tooNew && q.match(m)
}

func (q eventQuery) match(m events.Message) bool {
	f := q.filters
	// Some actions have details after their name, as "health_status: healthy".
	action, _, _ := strings.Cut(string(m.Action), ":")
	wantsAction := f.exact("event", string(m.Action)) || f.exact("event", action)
	if !wantsAction || !f.exact("type", string(m.Type)) ||
		!f.exact("scope", m.Scope) || !f.labels("label", m.Actor.Attributes) {
		return false
	}
	// A filter for an object, such as network=NAME, matches every ID or name that
	// begins with the term, as in Docker.
	for _, kind := range []string{"config", "container", "daemon", "network", "node", "plugin", "secret", "service", "volume"} {
		if !f.prefix(kind, m.Actor.ID) && !f.prefix(kind, m.Actor.Attributes["name"]) {
			return false
		}
	}
	name := m.Actor.Attributes["image"]
	if m.Type == events.ImageEventType {
		name = m.Actor.Attributes["name"]
	}
	return slices.ContainsFunc([]string{m.Actor.ID, name, withoutTag(m.Actor.ID), withoutTag(name)}, func(s string) bool { return f.exact("image", s) })
}

// withoutTag returns the short name of an image's repository.
func withoutTag(name string) string {
	named, err := reference.ParseNormalizedNamed(name)
	if err != nil {
		return name
	}
	return reference.FamiliarName(named)
}

// followEvents sends events until the client disconnects, the requested end time is reached,
// or the node stops.
func (a *systemAPI) followEvents(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
	now := time.Now()
	q, err := parseEventQuery(r, now)
	if err != nil {
		return err
	}
	past, live, cancel, err := model.Subscribe(a.events)
	if err != nil {
		return err
	}
	defer cancel()

	contentType := eventContentType(ctx, r)
	w.Header().Set("Content-Type", contentType)
	w.WriteHeader(http.StatusOK)
	flush := http.NewResponseController(w).Flush
	version := httputils.VersionFromContext(ctx)
	encodeAny := httputils.NewJSONStreamEncoder(w, contentType)
	encode := func(m events.Message) error { return encodeAny(eventFor(version, m)) }
	shown := func(m events.Message) events.Message { return m }
	if isReadOnly(ctx) {
		shown = withoutCommand // before the filters, which could test a guess
	}
	for _, m := range past {
		if m = shown(m); q.wantsPast(m) {
			if err := encode(m); err != nil {
				return nil // the client has disconnected
			}
		}
	}
	err = flush()
	over := !q.until.IsZero() && !q.until.After(now)
	if err != nil || over {
		return nil
	}
	var until <-chan time.Time
	if !q.until.IsZero() {
		timer := time.NewTimer(q.until.Sub(now))
		defer timer.Stop()
		until = timer.C
	}
	for {
		select {
		case m, ok := <-live:
			if !ok {
				a.log.Warn("events: disconnected a client that reads too slowly", "unread", model.EventsBehind)
				return nil
			}
			if m = shown(m); !q.match(m) {
				continue
			}
			if encode(m) != nil || flush() != nil {
				return nil
			}
		case <-until:
			return nil
		case <-a.streams.Done():
			return nil
		case <-ctx.Done():
			return nil
		}
	}
}

// A legacyEvent repeats an event of a container or image in the fields that Docker used
// before API version 1.52. Older CLIs and docker-py read only these.
type legacyEvent struct {
	Status events.Action `json:"status,omitempty"`
	ID     string        `json:"id,omitempty"`
	From   string        `json:"from,omitempty"`
	events.Message
}

// eventFor returns the event in the form that clients of an API version expect.
func eventFor(version string, m events.Message) any {
	hasLegacyFields := m.Type == events.ContainerEventType || m.Type == events.ImageEventType
	if versions.GreaterThanOrEqualTo(version, "1.52") || !hasLegacyFields {
		return m
	}
	return legacyEvent{Status: m.Action, ID: m.Actor.ID, From: m.Actor.Attributes["image"], Message: m}
}

// eventContentType returns the content type that the client accepts, or Docker's
// default for its version. The body is a sequence of JSON texts, which versions before
// 1.52 call application/json.
func eventContentType(ctx context.Context, r *http.Request) string {
	offers := []string{mobytypes.MediaTypeJSONLines, mobytypes.MediaTypeNDJSON, mobytypes.MediaTypeJSONSequence}
	if t := contenttype.MatchAcceptStrict(r.Header, offers); t != "" {
		return t
	}
	if versions.LessThan(httputils.VersionFromContext(ctx), "1.52") {
		return mobytypes.MediaTypeJSON
	}
	return mobytypes.MediaTypeJSONLines
}
