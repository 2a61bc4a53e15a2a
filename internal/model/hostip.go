package model

import (
	"fmt"

	"github.com/ovnd/ovnd/internal/model/directory"
)

const (
	// LabelHostIP begins the container labels that limit a service's port in host mode to some
	// addresses of the machine: "ovnd.host-ip.9090=127.0.0.1,::1". SwarmKit's ports have no address.
	LabelHostIP = "ovnd.host-ip."
	// EngineLabelHostIP is "true" on nodes that know LabelHostIP.
	EngineLabelHostIP = "ovnd.host-ip"
	// ConstraintHostIP keeps tasks away from other nodes, which would open the port at all addresses.
	ConstraintHostIP = "engine.labels." + EngineLabelHostIP + "==true"

	// EngineLabelPortRanges is "true" on nodes that accept a service with more than 1,024 ports in ingress mode, and
	// open as many ports as budget.MaxPortSockets allows.
	EngineLabelPortRanges = "ovnd.port-ranges"
	// EngineLabelTUN says whether a node's tasks run in sandboxes.
	EngineLabelTUN = "ovnd.tun"
	// EngineLabelPublishAddrs is the number of addresses at which a node opens each published port. It is missing if
	// the node opens them at all addresses.
	EngineLabelPublishAddrs = "ovnd.publish-addrs"
)

// HostIPLabel returns the key of [LabelHostIP] for a published port. 0 stands for the ports whose
// number the node chooses.
func HostIPLabel(published uint16, protocol string) string {
	if protocol == "" || protocol == directory.TCP.String() {
		return fmt.Sprint(LabelHostIP, published)
	}
	return fmt.Sprintf("%s%d/%s", LabelHostIP, published, protocol)
}
