package proxies

import (
	"testing"

	"github.com/ovnd/ovnd/internal/model"
)

// TestSharedEndpointOfNetwork: the ID of one network may begin with another one's name.
func TestSharedEndpointOfNetwork(t *testing.T) {
	const id = "webd0kzt3cvx5ay7w2m8qh4ne"
	ep := &nodeEndpoint{att: model.Attachment{Network: model.Network{ID: id, Name: "db"}}}
	e := &nodeEndpoints{shared: map[string]*nodeEndpoint{id: ep}}
	for term, want := range map[string]*nodeEndpoint{"web": nil, "db": ep, id: ep, id[:12]: ep} {
		if got := e.use(term); got != want {
			t.Errorf("network %s: endpoint %p, want %p", term, got, want)
		}
	}
}

// TestIdleTimerTooLate: the timer of an unused endpoint may fire just when somebody takes
// the endpoint again, or when it is closed.
func TestIdleTimerTooLate(t *testing.T) {
	ep := &nodeEndpoint{att: model.Attachment{Network: model.Network{ID: "id", Name: "web"}}}
	e := &nodeEndpoints{all: map[*nodeEndpoint]bool{ep: true}, shared: map[string]*nodeEndpoint{"id": ep}}
	if e.use("web") != ep {
		t.Fatal("no shared endpoint")
	}
	e.closeIdle(ep)
	if !e.all[ep] || e.shared["id"] != ep {
		t.Error("closed an endpoint in use")
	}
	e.forgetLocked(ep)
	e.release(ep)
	e.closeIdle(ep) // would use the timer, which is gone
}
