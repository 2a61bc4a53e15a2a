package types

import "net/netip"

// ProxyRequest is the body of POST /ovnd/proxy. The node runs SOCKS5 and HTTP
// proxies at an address of its machine until the request ends. The answer is a
// [ProxySession], followed by a [ProxyEvent] for each event.
type ProxyRequest struct {
	// Networks by name, ID or an unambiguous prefix of the ID. A name is looked up
	// in this order. Empty: the only attachable network.
	Networks []string `json:"Networks,omitempty"`
	// Listen is ADDR:PORT, or the absolute path of a unix socket. Port 0 selects a
	// free port.
	Listen string `json:"Listen"`
	// AllUsers accepts clients without credentials, whichever user they belong to.
	AllUsers bool `json:"AllUsers,omitempty"`
	// Upstream leads to destinations outside of the networks. Nil: the node's own environment counts.
	Upstream *UpstreamProxy `json:"Upstream,omitempty"`
}

// An UpstreamProxy has the values of HTTP_PROXY, HTTPS_PROXY and NO_PROXY.
type UpstreamProxy struct {
	HTTP    string `json:"HTTP,omitempty"`
	HTTPS   string `json:"HTTPS,omitempty"`
	NoProxy string `json:"NoProxy,omitempty"`
}

// ForwardRequest is the body of POST /ovnd/forward. Until the request ends, TCP
// connections or UDP datagrams to an address of the machine are forwarded to a name and port
// on the networks. It is answered like a [ProxyRequest].
type ForwardRequest struct {
	Networks []string `json:"Networks,omitempty"`
	Listen   string   `json:"Listen"`
	AllUsers bool     `json:"AllUsers,omitempty"`
	// Target is NAME:PORT.
	Target string `json:"Target"`
	// Protocol is "tcp" or "udp"; empty: tcp.
	Protocol string `json:"Protocol,omitempty"`
}

// ExposeRequest is the body of POST /ovnd/expose. Until the request ends, a program
// of the machine is an endpoint of a network, with an address and a name of its
// own. It is answered like a [ProxyRequest].
type ExposeRequest struct {
	Networks []string `json:"Networks,omitempty"` // exactly one
	// Name of the endpoint, like that of a sandbox.
	Name string `json:"Name"`
	// Port of the endpoint on the network.
	Port uint16 `json:"Port"`
	// Protocol is "tcp" or "udp"; empty: tcp.
	Protocol string `json:"Protocol,omitempty"`
	// Target is the address on which the program listens, as seen from the node.
	Target netip.AddrPort `json:"Target"`
	// Replace makes the program take the place of the service Name.
	Replace bool `json:"Replace,omitempty"`
	// Localhost means that the program may listen on Target's port of ::1 instead.
	Localhost bool `json:"Localhost,omitempty"`
	// More are further ports of the same endpoint, at most 63.
	More []ExposedPort `json:"More,omitempty"`
}

// An ExposedPort is a further port of an [ExposeRequest], with the same fields as its first.
type ExposedPort struct {
	Port      uint16         `json:"Port"`
	Protocol  string         `json:"Protocol,omitempty"`
	Target    netip.AddrPort `json:"Target"`
	Localhost bool           `json:"Localhost,omitempty"`
}

// ConnectRequest is the body of POST /ovnd/connect. When the connection is
// established the node answers with status 101. From then on the HTTP connection
// carries its data.
type ConnectRequest struct {
	Networks []string `json:"Networks,omitempty"`
	// Target is NAME:PORT.
	Target string `json:"Target"`
	// Chunked asks for HTTP's chunks in both directions, so that a cut connection differs from one that has ended: only
	// the chunk of size 0 ends a direction in good order. A node that agrees answers with the header Ovnd-Chunked.
	// The methods Read, Write and CloseWrite of package client's Stream hide the chunks. Its Close then resets the
	// connection unless CloseWrite came first.
	Chunked bool `json:"Chunked,omitempty"`
}

// WarningHeader is a header of the answer to a [ConnectRequest], with a warning for the user.
const WarningHeader = "Ovnd-Warning"

// ProxySession describes what the node has opened, in one line of JSON.
type ProxySession struct {
	// Listen is the address or path on the machine; empty for expose.
	Listen string `json:"Listen,omitempty"`
	// Networks by name.
	Networks []string `json:"Networks"`
	// Outside is set for a forward to an IP address that is on none of the networks.
	Outside bool `json:"Outside,omitempty"`
	// Address of the endpoint, for expose.
	Address netip.Addr `json:"Address,omitzero"`
	// Ports such as "80/tcp" are those of the endpoint, or those that a replaced service declares.
	Ports []string `json:"Ports,omitempty"`
	// Env has the environment variables, as NAME=VALUE, that make programs use the
	// proxy.
	Env []string `json:"Env,omitempty"`
	// PAC is the URL of the proxy's auto-config file for browsers; empty at a unix socket.
	PAC string `json:"PAC,omitempty"`
}

// ProxyEvent is an event of a session, in one line of JSON.
type ProxyEvent struct {
	// Notice is a message for the user, such as a connection that failed.
	Notice string `json:"Notice,omitempty"`
	// Error is the reason why the session ended before its request. It is the last
	// event.
	Error string `json:"Error,omitempty"`
}

// ProxyEnv is the answer to GET /ovnd/env: the settings for the node's own proxy
// (`up --proxy`).
type ProxyEnv struct {
	// Listen is the proxy's address.
	Listen   string   `json:"Listen"`
	Networks []string `json:"Networks"`
	// Env has the environment variables, as NAME=VALUE, with the credentials.
	Env []string `json:"Env"`
	// PAC is the URL of the proxy's auto-config file for browsers; empty at a unix socket.
	PAC string `json:"PAC,omitempty"`
}

// ProxyState is a proxy, a forwarded port or an exposed program of a node.
type ProxyState struct {
	// Kind is "proxy", "forward", "expose" or "replace".
	Kind string `json:"Kind"`
	// Listen is an address or path on the machine. For expose it is the name,
	// address and port on the network.
	Listen string `json:"Listen"`
	// Target is the destination of a forwarded port, or the address of the exposed
	// program.
	Target   string   `json:"Target,omitempty"`
	Networks []string `json:"Networks"`
	// Connections is the number of open TCP connections, or the flows of a forwarded UDP port.
	Connections int `json:"Connections"`
	// Protocol is "udp" for a forwarded UDP port, and otherwise empty.
	Protocol string `json:"Protocol,omitempty"`
	// PAC is the URL of the proxy's auto-config file for browsers; empty at a unix socket.
	PAC string `json:"PAC,omitempty"`
}

// TUNState tells whether a node's tasks have network namespaces and TUN devices.
type TUNState struct {
	// Mode is the node's setting: "auto", "require" or "never".
	Mode string `json:"Mode"`
	// Sandboxes is true if tasks run in namespaces with TUN devices. Otherwise they
	// are processes of the machine, and reach the networks through proxies.
	Sandboxes bool `json:"Sandboxes"`
	// Reason is why there are no sandboxes.
	Reason string `json:"Reason,omitempty"`
	// NoContainers says why this node cannot run container images, which also works
	// without TUN devices. It is empty if the node can.
	NoContainers string `json:"NoContainers,omitempty"`
	// SharedPIDs is true if containers have no PID namespaces, and so see the processes around the node.
	SharedPIDs bool `json:"SharedPIDs,omitempty"`
}
