package directory

import "github.com/ovnd/ovnd/internal/tcp/clientaddr"

// LabelClientAddress is the label of a service that selects its [ClientAddress].
const LabelClientAddress = "ovnd.client-address"

// A ClientAddress says how a service's tasks learn the addresses of the clients of its published ports. The numbers
// are those in gossip and in the policy.
type ClientAddress uint32

// The values of [LabelClientAddress].
const (
	ClientAddressNode  ClientAddress = iota // they do not: the source is a node
	ClientAddressKeep                       // the source is the client, or its stand-in; the default
	ClientAddressProxy                      // TCP connections begin with a header of the PROXY protocol
)

// ClientAddressOf returns the value of [LabelClientAddress] among the labels of a service. Without a valid label that
// is ClientAddressKeep.
func ClientAddressOf(labels map[string]string) (ClientAddress, error) {
	mode, err := choiceOf[ClientAddress](labels, LabelClientAddress, "node", "keep", "proxy-protocol")
	if _, isSet := labels[LabelClientAddress]; !isSet || err != nil {
		return ClientAddressKeep, err
	}
	return mode, nil
}

// BackendOf describes an endpoint on the ingress network as the receiver of PROXY headers.
func BackendOf(ep *Endpoint) clientaddr.Backend {
	return clientaddr.Backend{
		ServiceID: ep.ServiceID, SpecVersion: ep.SpecVersion, ExpectsHeader: ep.ClientAddress == ClientAddressProxy, View: ep.View,
	}
}
