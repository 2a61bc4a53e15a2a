package directory

// A Way says how connections to a service's VIPs are carried. The label ovnd.vip selects it. The numbers
// are those in gossip's records.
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
