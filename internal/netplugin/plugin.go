// Package netplugin lets container engines connect their containers to ovnd's networks: as
// Docker's remote network driver, as a plugin of netavark (Podman) and of CNI (Podman,
// nerdctl, Kubernetes). It translates their calls to calls of a [Connector].
package netplugin

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"net/netip"

	"github.com/ovnd/ovnd/encap"
)

// A Request describes the endpoint that a container needs on a network.
type Request struct {
	ID      string // of the endpoint, 64 hexadecimal digits: see EndpointID
	Network string // its name or ID
	Netns   string // path of the container's network namespace
	Device  string // name of the interface
	Name    string // of the container; empty: the node chooses one
	Aliases []string
	IP      netip.Addr // zero: the swarm allocates one
}

// An Endpoint describes a container's connection to a network.
type Endpoint struct {
	Addr     netip.Prefix // with the length of its subnet
	MAC      encap.MAC    // on the wire
	Resolver netip.Addr   // the DNS server in the container
}

// A Connector connects containers on this machine.
type Connector interface {
	// Connect returns once the container can reach its network.
	Connect(ctx context.Context, r Request) (Endpoint, error)
	// Disconnect removes an endpoint and releases its address, if it exists.
	Disconnect(ctx context.Context, id string) error
}

// EndpointID returns the ID of the endpoint for a container's interface.
func EndpointID(container, device string) string {
	sum := sha256.Sum256([]byte(container + "/" + device))
	return hex.EncodeToString(sum[:])
}
