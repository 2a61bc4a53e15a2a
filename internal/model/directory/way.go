package directory

import "fmt"

// LabelWay is the label of a service that selects how connections to its VIPs are
// carried.
const LabelWay = "ovnd.vip"

// A Way says how connections to a service's VIPs are carried. The numbers are those in
// gossip's records.
type Way uint8

const (
	// DefaultWay applies to a service without the label.
	DefaultWay Way = iota
	// Proxied connections end at the client's node, which opens another connection to
	// the backend.
	Proxied
	// Direct connections of sandboxes go to the backend. The client's node changes the
	// addresses in their packets (NAT). Connections of other clients are proxied.
	Direct
)

// ParseWay parses a value of [LabelWay]. "" is DefaultWay.
func ParseWay(s string) (Way, error) {
	for _, w := range []Way{DefaultWay, Proxied, Direct} {
		if s == w.String() {
			return w, nil
		}
	}
	return DefaultWay, fmt.Errorf("label %s=%s: want %s or %s", LabelWay, s, Proxied, Direct)
}

// String returns "proxy", "direct" or "".
func (w Way) String() string {
	switch w {
	case Proxied:
		return "proxy"
	case Direct:
		return "direct"
	}
	return ""
}

// IsDirect reports whether the data plane may carry connections directly.
func (w Way) IsDirect() bool { return w != Proxied }
