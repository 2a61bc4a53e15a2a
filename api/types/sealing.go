package types

import "net/netip"

// Sealing is the state of a node's encryption of networks.
type Sealing struct {
	// Error is the reason why this node can have no sessions; empty if it can.
	Error string `json:"Error,omitempty"`
	// Epochs are the swarm's data-plane keys that this node has, oldest first. Each
	// is identified by the Lamport time at which a manager created it.
	Epochs []uint64 `json:"Epochs"`
	// Primary is the epoch in which this node begins handshakes; 0: it has no key.
	Primary uint64 `json:"Primary"`
	// Refusals counts refused handshake messages by reason. Reasons without any are
	// absent.
	Refusals map[string]uint64 `json:"Refusals"`
	// Revoked are the IDs of nodes that were removed from the swarm. They get no
	// sessions.
	Revoked []string `json:"Revoked,omitempty"`
}

// Session is the encrypted session with one node. All networks with the same policy
// share it.
type Session struct {
	// NodeID is the other node's ID in the swarm.
	NodeID string `json:"NodeID"`
	// Policy is the value of the networks' option: auto, or the name of the only
	// cipher that they allow.
	Policy string `json:"Policy"`
	// Established is true if the session can be used. The fields below Reason are
	// set for established sessions only, Reason for the others only.
	Established bool `json:"Established"`
	// Reason is why there is no session.
	Reason string `json:"Reason,omitempty"`
	// Idle is true if there is no session because no packets need one.
	Idle bool `json:"Idle,omitempty"`
	// Cipher is chacha20-poly1305 or aes-256-gcm.
	Cipher string `json:"Cipher,omitempty"`
	// Epoch is the swarm's key that was used in the handshake.
	Epoch uint64 `json:"Epoch,omitempty"`
	// Key is the other node's static public key (X25519, hexadecimal). The node has
	// a new one after each start.
	Key string `json:"Key,omitempty"`
	// IP is the address from which the node last sent an authenticated packet. For
	// a Docker node, which has no session and no NodeID here, it is the node's
	// address.
	IP netip.Addr `json:"IP,omitzero"`
	// Age of the keys, and time since the last authenticated packet, in seconds.
	Age           float64 `json:"Age,omitempty"`
	Authenticated float64 `json:"Authenticated,omitempty"`
	// Packets received and sent with the current keys.
	RxPackets uint64 `json:"RxPackets,omitempty"`
	TxPackets uint64 `json:"TxPackets,omitempty"`
}

// NetworkSealing is the state of an encrypted network on a node.
type NetworkSealing struct {
	// Policy as in [Session].
	Policy string `json:"Policy"`
	// Error is the reason why this node can have no sessions.
	Error string `json:"Error,omitempty"`
	// Sessions with the other nodes on the network, ordered by node ID.
	Sessions []Session `json:"Sessions"`
	// Drops counts the network's dropped packets on this node by reason.
	Drops map[string]uint64 `json:"Drops"`
}

// How the packets of networks travel to a peer.
const (
	PacketsSealed = "sealed"
	PacketsClear  = "clear"
	// PacketsMixed means that those of encrypted networks and of the ingress network are sealed, and the others clear.
	PacketsMixed = "partly clear"
)
