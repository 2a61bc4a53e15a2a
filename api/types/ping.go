package types

import "net/netip"

// PingRequest is the body of POST /ovnd/ping.
type PingRequest struct {
	// Name of a service or task, or an address.
	Name string `json:"Name"`
	// Network by name, ID, or the beginning of its ID. Empty: the first network of the node
	// that knows the name, or the only attachable one.
	Network string `json:"Network,omitempty"`
}

// PingResponse says which way packets to a name take, and how long that is.
type PingResponse struct {
	Network string `json:"Network"`
	// MTU of the network, in bytes.
	MTU int `json:"MTU"`
	// From is the address of this node on the network.
	From netip.Addr `json:"From"`
	// Service and its virtual address, if the name is a service's; Way is "direct" or
	// "proxy", as in [ServiceState].
	Service string     `json:"Service,omitempty"`
	VIP     netip.Addr `json:"VIP,omitzero"`
	Way     string     `json:"Way,omitempty"`
	// Endpoints to which the name leads, by address.
	Endpoints []PingEndpoint `json:"Endpoints"`
	// Warnings are for the user, such as that several networks have the name.
	Warnings []string `json:"Warnings,omitempty"`
}

// PingEndpoint is the way to one endpoint.
type PingEndpoint struct {
	Name    string     `json:"Name"`
	Address netip.Addr `json:"Address"`
	// IP of the node that has it, and its host name if this node is a manager. Local says
	// that it is this node.
	IP    netip.Addr `json:"IP"`
	Node  string     `json:"Node,omitempty"`
	Local bool       `json:"Local"`
	// Device is the name of an external VXLAN device, if the address is behind one. IP is then the device's address.
	Device string `json:"Device,omitempty"`
	// Path is how packets reach the node, if NAT lies between: "direct", "by HOST", or
	// "looking for a path".
	Path string `json:"Path,omitempty"`
	// Session is the cipher with which packets are sealed, "none: " and the reason if there is
	// no session, and empty on a plain network. A guest names that of its link to the manager.
	Session string `json:"Session,omitempty"`
	// NodeRoundTrip to the node, by a TCP handshake with its gossip port or, if NAT
	// lies between, as measured by Path; and RoundTrip to the endpoint, by an echo request on the network, both in seconds. 0: no answer.
	NodeRoundTrip float64 `json:"NodeRoundTrip"`
	RoundTrip     float64 `json:"RoundTrip"`
	// PathMTU is the size of the largest packet that was answered, in bytes.
	PathMTU int `json:"PathMTU"`
	// Error says why there was no answer.
	Error string `json:"Error,omitempty"`
}
