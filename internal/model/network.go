package model

import (
	"net/netip"
	"time"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// A Network is an allocated overlay network. Receivers must not change its maps.
type Network struct {
	ID, Name string
	VNI      encap.VNI
	Subnets  []directory.Subnet
	// IPRange is the part of the subnet from which the swarm allocates addresses. Invalid: all of it.
	IPRange netip.Prefix `json:",omitzero"`
	// Options are the driver options, including the allocated VXLAN ID.
	Options, Labels               map[string]string
	Internal, Attachable, Ingress bool
	Created                       time.Time
}

// An Attachment is a sandbox's endpoint on a network, with the address that the swarm
// allocated.
type Attachment struct {
	TaskID      string
	ContainerID string
	Network     Network
	Addrs       []netip.Prefix // with the subnet's length; one IPv4 address today
	// Restored marks an attachment from before the node restarted.
	Restored bool
}
