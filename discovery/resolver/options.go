package resolver

import (
	"strconv"
	"strings"
	"time"
)

// The defaults and limits of resolv.conf(5).
const (
	defaultNdots   = 1
	defaultTimeout = 5 * time.Second
	maxTimeout     = 30 * time.Second
)

// options are those of resolv.conf(5) that apply to the node's own queries. The others, such as attempts, are the
// client's business.
type options struct {
	ndots   int           // a name with fewer dots is tried in the search domains first
	timeout time.Duration // for each name server
	useVC   bool          // ask over TCP
	rotate  bool          // begin each question at another server
}

// with returns o changed by the words of an "options" line. It skips invalid words, like the C library.
func (o options) with(words []string) options {
	for _, word := range words {
		name, value, _ := strings.Cut(word, ":")
		switch name {
		case "ndots":
			if n, err := strconv.Atoi(value); err == nil && n >= 0 {
				o.ndots = n
			}
		case "timeout":
			if n, err := strconv.Atoi(value); err == nil {
				o.timeout = time.Duration(min(max(n, 1), int(maxTimeout/time.Second))) * time.Second
			}
		case "use-vc":
			o.useVC = true
		case "rotate":
			o.rotate = true
		}
	}
	return o
}

// options returns the host's current options, changed by the client's own.
func (c *client) options() options {
	o := options{ndots: defaultNdots, timeout: c.s.cfg.Timeout}
	if c.s.cfg.Options != nil {
		o = o.with(c.s.cfg.Options())
	}
	return o.with(c.scope.Options)
}

// serverTimeout is how long the node waits for one name server. That is a little less than the timeout, so that a
// client with the same timeout still gets the answer of the next server.
func (o options) serverTimeout() time.Duration { return o.timeout - o.timeout/20 }

// patience is the time limit for one question of a client. By then the client has asked twice and given up.
func (o options) patience() time.Duration { return 2 * maxUpstreams * max(o.timeout, defaultTimeout) }
