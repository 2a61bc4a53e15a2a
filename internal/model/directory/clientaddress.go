package directory

import "github.com/ovnd/ovnd/internal/tcp/clientaddr"

// A ClientAddress says how a service's tasks learn the addresses of the clients of its published ports. The numbers
// are those in gossip and in the policy.
type ClientAddress uint32

// The values of the label ovnd.client-address.
const (
	ClientAddressNode  ClientAddress = iota // they do not: the source is a node
	ClientAddressKeep                       // the source is the client, or its stand-in; the default
	ClientAddressProxy                      // TCP connections begin with a header of the PROXY protocol
)

// BackendOf describes an endpoint on the ingress network as the receiver of PROXY headers.
func BackendOf(ep *Endpoint) clientaddr.Backend {
	return clientaddr.Backend{
		ServiceID: ep.ServiceID, SpecVersion: ep.SpecVersion, ExpectsHeader: ep.ClientAddress == ClientAddressProxy, View: ep.View,
	}
}
