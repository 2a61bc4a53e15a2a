package types

// CaptureRequest is the body of POST /ovnd/capture. The answer is a stream in pcapng
// format that ends with the request.
type CaptureRequest struct {
	// Target is a task or a command on this node by name, or a network by name or ID.
	// On a manager it may be a task on another node.
	// Empty: everything on this node.
	Target string `json:"Target,omitempty"`
	// Underlay captures the datagrams between nodes instead, as they are before they
	// are sealed.
	Underlay bool `json:"Underlay,omitempty"`
	// Wire captures the datagrams between nodes as they are on the wire, sealed or not. It takes no Target,
	// Filter or DropsOnly.
	Wire bool `json:"Wire,omitempty"`
	// DropsOnly captures only packets that were dropped.
	DropsOnly bool `json:"DropsOnly,omitempty"`
	// Filter selects packets in tcpdump's syntax. Empty: all.
	Filter string `json:"Filter,omitempty"`
	// Snaplen is how many bytes of each packet are captured. 0: 262,144, which is all.
	Snaplen int `json:"Snaplen,omitempty"`
}
