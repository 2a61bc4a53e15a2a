// Package types has the requests and answers of ovnd's own API calls, those under
// /ovnd/ on the node's socket. `ovnd status --format json` prints them unchanged.
// The names that the user manual shows are stable. Fields that Docker has too use Docker's names.
package types

import (
	"net/netip"

	"github.com/ovnd/ovnd/internal/model"
)

// AttachRequest is the body of POST /ovnd/attach. It requests the interfaces for a
// process that is about to start. The answer is an [AttachResponse].
type AttachRequest struct {
	// ID of the sandbox, 64 hexadecimal digits, by which an engine finds its container
	// again. Empty: the node generates one.
	ID string `json:"Id,omitempty"`
	// Name of the sandbox, unique on its node like a container's name. Empty: the
	// node generates one.
	Name string `json:"Name,omitempty"`
	// Hostname inside the sandbox. Empty: the first 12 digits of the sandbox's ID.
	Hostname string `json:"Hostname,omitempty"`
	// Networks in the order of the interfaces, beginning with eth0. There must be
	// at least one.
	Networks []AttachNetwork `json:"Networks"`
	// DefaultNetworks is true if Networks are all those of a guest, because the user has named none.
	DefaultNetworks bool `json:"DefaultNetworks,omitempty"`
	// Elsewhere is true if the devices are created in an existing network
	// namespace, such as a container's. The node then works without the right to
	// create namespaces.
	Elsewhere bool `json:"Elsewhere,omitempty"`
	// Replace names a service whose place the sandbox is about to take. On a manager it may then use that
	// service's networks, attachable or not.
	Replace string `json:"Replace,omitempty"`
	// Egress lists the hosts outside that the sandbox may reach, or is "audit". With it Networks may be empty.
	// Nil: all.
	Egress *string `json:"Egress,omitempty"`
}

// UnlistedRequest is the body of POST /ovnd/unlisted. The answer is a session as for [ProxyRequest], which ends with the
// sandbox. Each notice is an entry that the sandbox's [AttachRequest.Egress] lacks: HOST:PORT for a connection, and
// NAME for a DNS question.
type UnlistedRequest struct {
	ID string `json:"Id"` // of the sandbox
}

// AttachNetwork requests one interface of a sandbox.
type AttachNetwork struct {
	// Target is the network's name, ID, or an unambiguous prefix of its ID.
	Target string `json:"Target"`
	// IP is the requested address. Zero: the swarm allocates one.
	IP netip.Addr `json:"IP,omitzero"`
	// Aliases are additional names of the endpoint on this network.
	Aliases []string `json:"Aliases,omitempty"`
}

// AttachResponse is the answer to an [AttachRequest], with status 201. Its
// addresses stay allocated until the sandbox's init process has connected to the
// node and disconnected again. If init never connects, they are released after some
// time.
type AttachResponse struct {
	Spec model.Spec `json:"Spec"`
	// Warnings for the user, one line each.
	Warnings []string `json:"Warnings,omitempty"`
}

// ReleaseRequest is the body of POST /ovnd/release, answered with status 204. It
// releases the addresses of an [AttachRequest] whose sandbox will not start. It has
// no effect if the sandbox's init process is connected.
type ReleaseRequest struct {
	// ID and Token of the sandbox, as in its Spec.
	ID    string `json:"Id"`
	Token string `json:"Token"`
}

// DownResponse is the answer to POST /ovnd/down, with status 202. The node is
// stopping, and has stopped when the process PID has exited.
type DownResponse struct {
	// PID of the node's process, in the node's PID namespace.
	PID int `json:"PID"`
	// DrainDelay is how many seconds the node first waits at least for the drain delays of its tasks.
	DrainDelay int64 `json:"DrainDelay,omitempty"`
}

// Peer is a VTEP and its node.
type Peer struct {
	Name string     `json:"Name"`
	IP   netip.Addr `json:"IP"`
	// Hostname is empty for this node, and for Docker's nodes.
	Hostname string `json:"Hostname,omitempty"`
	// Packets is [PacketsSealed] or [PacketsClear], in verbose answers. It is empty for this node.
	Packets string `json:"Packets,omitempty"`
}
