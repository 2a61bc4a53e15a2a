package directory

import (
	"fmt"
	"slices"
	"strings"
)

// LabelClientAddress is the label of a service that selects its [ClientAddress].
const LabelClientAddress = "ovnd.client-address"

// A ClientAddress says how a service's tasks learn the addresses of the clients of its published ports. The numbers
// are those in gossip and in the policy.
type ClientAddress uint32

// The values of [LabelClientAddress].
const (
	ClientAddressNode  ClientAddress = iota // they do not: the source is a node
	ClientAddressKeep                       // the source is the client
	ClientAddressProxy                      // TCP connections begin with a header of the PROXY protocol
)

// ClientAddressOf returns the value of [LabelClientAddress] among the labels of a service.
func ClientAddressOf(labels map[string]string) (ClientAddress, error) {
	text, isSet := labels[LabelClientAddress]
	i := slices.Index([]string{"node", "keep", "proxy-protocol"}, strings.ToLower(strings.TrimSpace(text)))
	if isSet && i < 0 {
		return ClientAddressNode, fmt.Errorf("label %s=%q: want keep, proxy-protocol or node", LabelClientAddress, text)
	}
	return ClientAddress(max(i, 0)), nil
}
