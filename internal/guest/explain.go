package guest

import (
	"context"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/guest/wire"
)

const (
	// explainTimeout limits the wait for an explanation, and explanationTTL is how long one is used again.
	explainTimeout = time.Second
	explanationTTL = time.Second
	// maxExplanations limits the questions within explanationTTL. They share the manager's limit with other requests.
	maxExplanations = 10
)

// explanations are the manager's recent answers. The zero value has none.
type explanations struct {
	mu    sync.Mutex
	since time.Time
	texts map[wire.Explain]func() string
}

// Explain names the rule that refuses the endpoint's flows to an address, or returns "". protocol is the number
// in the IP header. It asks the manager only if the invitation or a service on the network has rules.
func (e *Endpoint) Explain(ctx context.Context, protocol uint8, to netip.AddrPort) string {
	c := e.c
	hasRules := func(s Service) bool { return s.HasRules }
	if len(c.identity.welcome().Allow) == 0 && !slices.ContainsFunc(c.Services(e.networkID), hasRules) {
		return ""
	}
	req := wire.Explain{Endpoint: e.key, Protocol: protocol, To: to}
	return c.explanations.get(req, func() string {
		asking, cancel := context.WithTimeout(context.WithoutCancel(ctx), explainTimeout)
		defer cancel()
		m, err := c.request(asking, &wire.Message{Explain: &req})
		if err != nil {
			return "" // the caller reports the refusal as it is
		}
		return wire.Printable(m.Explanation)
	})()
}

// AnnounceProbe tells the manager's flow log that the guest's next flow to an address is a probe of "ovnd check".
func (c *Client) AnnounceProbe(ctx context.Context, protocol uint8, to netip.AddrPort) {
	ctx, cancel := context.WithTimeout(ctx, explainTimeout)
	defer cancel()
	_, _ = c.request(ctx, &wire.Message{Probe: &wire.Explain{Protocol: protocol, To: to}}) // then the log has the probe as a flow
}

// get returns the function that answers a question. Equal questions share one call of ask.
func (x *explanations) get(req wire.Explain, ask func() string) func() string {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.texts == nil || time.Since(x.since) > explanationTTL {
		x.since, x.texts = time.Now(), make(map[wire.Explain]func() string)
	}
	if x.texts[req] == nil && len(x.texts) == maxExplanations {
		return func() string { return "" }
	}
	if x.texts[req] == nil {
		x.texts[req] = sync.OnceValue(ask)
	}
	return x.texts[req]
}
