package dataplane

import "sync/atomic"

// A Drop is the reason for dropping a packet.
type Drop uint8

// The reasons. Each dropped packet counts for one of them.
const (
	// DropMalformed: not an IP packet, or lengths that contradict each other.
	DropMalformed Drop = iota
	// DropMulticast: a multicast or broadcast packet that its network does not carry.
	DropMulticast
	// DropSpoofed: a sandbox sent from an address that is not its own.
	DropSpoofed
	// DropTooBig: larger than the network's MTU, or too large for the underlay.
	DropTooBig
	// DropNoNetwork: the port's network is not known yet, or was removed.
	DropNoNetwork
	// DropNoRoute: the destination is not in the network's subnets.
	DropNoRoute
	// DropNoEndpoint: no endpoint has the destination address.
	DropNoEndpoint
	// DropNoNeighbour: no VTEP outside the cluster answered for the address.
	DropNoNeighbour
	// DropHoldFull: too many packets are waiting for an ARP answer, a session or
	// gossip.
	DropHoldFull
	// DropPortDown: the sandbox's device is down or gone.
	DropPortDown
	// DropPortWrite: the kernel refused the packet at the sandbox's device.
	DropPortWrite
	// DropNoBuffers: the line is full, and so is its queue, or the delay there lasts.
	DropNoBuffers
	// DropUnreachable: the underlay has no route to the VTEP.
	DropUnreachable
	// DropFirewall: a firewall rule of this machine forbids it (EPERM).
	DropFirewall
	// DropSend: the kernel refused to send for another reason.
	DropSend
	// DropTruncated: the underlay delivered only a part of the datagram.
	DropTruncated
	// DropBadVXLAN: no VXLAN header, or one without a VNI.
	DropBadVXLAN
	// DropReserved: reserved bits in the VXLAN header.
	DropReserved
	// DropUnknownVNI: a network that this node is not on.
	DropUnknownVNI
	// DropUnknownVTEP: the sender is not a VTEP of the network.
	DropUnknownVTEP
	// DropBadFrame: the Ethernet header is missing or invalid.
	DropBadFrame
	// DropVLAN: tagged for a VLAN.
	DropVLAN
	// DropEtherType: neither IP nor ARP.
	DropEtherType
	// DropWrongMAC: not to the MAC of the destination's endpoint.
	DropWrongMAC
	// DropStolenSource: the source address belongs to another VTEP or to this node.
	DropStolenSource
	// DropForeignSource: the source address is outside the network's subnets.
	DropForeignSource
	// DropSplitHorizon: received from the underlay, with a destination behind it.
	DropSplitHorizon
	// DropECN: the packet met congestion and cannot carry the mark (RFC 6040 §4.2).
	DropECN
	// DropQueue: the receive queue was too long for too long, and the packet cannot
	// carry a congestion mark (RFC 8289).
	DropQueue
	// DropForeignVIP: to a service's address, from a node of the cluster. That node
	// should have handled the address itself.
	DropForeignVIP
	// DropNoHub: the port that connects a star network to the outside does not exist
	// yet.
	DropNoHub
	// DropStackLoop: from a network stack in this process to one of its own addresses.
	DropStackLoop
	// DropStackFull: too many packets are waiting between two stacks in this process.
	DropStackFull
	// DropClearText: a VXLAN frame of an encrypted network, or from a node that has to seal.
	DropClearText
	// DropUnknownSession: encrypted for a session that this node does not have, or no
	// longer has.
	DropUnknownSession
	// DropBadSealed: an encrypted packet was damaged, or was not encrypted by the
	// session's peer, or has invalid contents.
	DropBadSealed
	// DropReplayed: an encrypted packet that was received before, or is too old to
	// tell.
	DropReplayed
	// DropForeignNode: encrypted by a node that is not on the network.
	DropForeignNode
	// DropUnclaimed: encrypted, and from an address that no node announced in time.
	DropUnclaimed
	// DropNoSession: there is no session with the destination node.
	DropNoSession
	// DropHandshake: an invalid handshake message. Package crypto counts the reasons.
	DropHandshake
	// DropVIPFull: the table of flows to VIPs is full, and the packet could belong to
	// one of them (package vip).
	DropVIPFull
	// DropNoRelay: for a node behind NAT, to which there is no path yet: no relay took the
	// packet.
	DropNoRelay
	// DropDenied: the rules of a service or an invitation forbid it.
	DropDenied
	// DropUnknownSource: for a service with rules, from an address whose owner the managers
	// have not named in time.
	DropUnknownSource
	// DropFlowsFull: a port with rules has too many flows, and most of them are this source's.
	DropFlowsFull
	// DropFault: a fault has cut the line, or has lost the packet.
	DropFault
	// DropFaultQueue: too many packets wait for the rate or the delay of a fault.
	DropFaultQueue
	// DropNoMember: a multicast or broadcast packet without a receiver.
	DropNoMember
	// DropMulticastRate: its sender has exceeded the limit of multicast and broadcast packets.
	DropMulticastRate
	// DropGroupsFull: an IGMP report of a port that has joined too many groups.
	DropGroupsFull

	numDrops
)

var dropNames = [numDrops]string{
	"malformed", "multicast", "spoofed_source", "too_big", "no_network", "no_route", "no_endpoint",
	"no_neighbour", "hold_full", "port_down", "port_write", "no_buffers", "unreachable", "firewall",
	"send_error", "truncated", "bad_vxlan", "reserved_bits", "unknown_vni", "unknown_vtep", "bad_frame",
	"vlan", "ethertype", "wrong_mac", "stolen_source", "foreign_source", "split_horizon", "ecn", "queue",
	"foreign_vip", "no_hub", "stack_loop", "stack_full", "clear_text", "unknown_session", "bad_sealed", "replayed",
	"foreign_node", "unclaimed_source", "no_session", "handshake", "vip_full", "no_relay",
	"denied", "unknown_source", "flows_full", "fault", "fault_queue", "no_member", "multicast_rate", "groups_full",
}

// String returns the name that [Stats] and `ovnd status` use.
func (d Drop) String() string { return dropNames[d] }

// A counter counts wire packets and the bytes of their inner IP packets. Only one
// goroutine adds to it, so its cache line stays with one CPU.
type counter struct{ packets, bytes atomic.Uint64 }

func (c *counter) add(packets, bytes int) {
	c.packets.Add(uint64(packets))
	c.bytes.Add(uint64(bytes))
}

// A ledger is one shard of a network's counters.
type ledger struct {
	portIn, wireIn, originated counter
	portOut, wireOut, consumed counter
	drops                      [numDrops]atomic.Uint64
	_                          [64]byte // keeps the next shard out of this cache line
}

func (l *ledger) drop(why Drop, packets int) { l.drops[why].Add(uint64(packets)) }

// traffic is one shard of a port's or peer's counters.
type traffic struct {
	in, out counter
	_       [64]byte
}
