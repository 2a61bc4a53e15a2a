package drops

import (
	"slices"
	"strings"
)

// This file has the cause and the remedy of each drop reason, which `ovnd status` and `ovnd ui` show.
// There are three tables, because a name such as "queue" means different things for packets and handshakes.

// A Help explains one or more reasons. Reasons has their names, separated by spaces.
type Help struct{ Reasons, Cause, Remedy string }

// A HelpTable explains the reasons of one set of counters.
type HelpTable []Help

// Lookup returns the entry of a reason. A node of another version may count reasons that have none.
func (t HelpTable) Lookup(reason string) (Help, bool) {
	for _, e := range t {
		if slices.Contains(strings.Fields(e.Reasons), reason) {
			return e, true
		}
	}
	return Help{}, false
}

// PacketHelp explains why a node or guest has dropped packets.
var PacketHelp = HelpTable{
	// On the way to a task.
	{"no_endpoint", "no endpoint has the destination address. ARP requests for that address count too", "the task ended, or the client kept an old address: resolve the name again"},
	{"no_route", "the destination is outside the network's subnet, and no router takes the packet", "check the address"},
	{"no_network", "the network is not known on this node yet, or was removed", "try again after a second"},
	{"no_neighbour", "nothing behind an external VXLAN device answered ARP", "check the device and its address"},
	{"hold_full", "too many packets wait for an ARP answer, a session or an address", "the sender retries; if the drops continue, check that the other node or device answers"},
	{"port_down", "the task's interface is down or gone", "none if the task has ended"},
	{"port_write", "the kernel refused the packet at the task's interface", `run "ovnd doctor", and read the node's log`},
	{"no_hub", "the gateway bridge is not ready, or the network is internal", "connect the task to a network that is not internal"},
	{"stack_full", "too many packets wait between two network stacks of the node", "the receiver is slower than the sender; UDP has to send less"},
	{"stack_loop", "one of ovnd's network stacks sent a packet to itself", "none needed"},
	{"no_relay", "no path leads to a node behind NAT at the moment", `check that both nodes reach a manager: "ovnd doctor"`},
	{"vip_full", "65,536 flows to VIPs are open on this node", "close idle connections, or spread the clients over nodes"},
	{"connections_full", "too many connections through a proxied VIP or to the outside", "the client repeats its SYN; spread the clients over nodes"},
	{"udp_flows_full", "the table of UDP flows is full of active streams, through a VIP or to the outside", "spread the clients over nodes; for the outside, raise the limit of open files"},
	{"published_udp_flows_full", "the table of UDP flows is full of active streams at a published port", "spread the clients over nodes"},
	{"published_unserved", "a published port has no reachable task", `run "ovnd service ps NAME"`},
	{"published_shortage no_socket", "the node lacks descriptors or memory for a new UDP flow, at a published port or to the outside. Or more than 1 MiB has arrived while the flow was opened", "raise the limit of open files or of memory"},
	{"published_answer", "the machine refused to send an answer to the client of a published port", "check its routes and firewall"},
	{"no_backend", "a datagram went to a VIP that has no reachable task", `run "ovnd service ps NAME"`},
	{"port_closed", "a datagram went to a closed port of the gateway, of a load balancer or of a task without TUN", "check the port; normal for late answers"},
	{"oversize", "an IPv6 datagram exceeds the 65,507 bytes that IPv4 can carry", "send smaller datagrams"},
	{"host_socket_full", "a socket of the machine had no room for a datagram", "make the receiver faster, or its buffer larger"},
	{"receive_overflow", "datagrams came faster than the node read them: at the data port, a published port, the egress or a proxy", "send less, or raise net.core.rmem_max to 4 MiB and restart the node"},
	{"stack_receive_buffer_full", "datagrams came faster than ovnd read them from a socket in one of its network stacks", "send less"},
	{"stack_reassembly_timeout", "the other fragments of a datagram did not come within 30 s, or 60 s for IPv6", "look for loss on the way; send datagrams that fit the MTU"},
	{"ttl_expired", "a probe of traceroute ended at the gateway", "none"},
	{"stack_malformed", "one of ovnd's network stacks got wrong lengths, checksums or addresses", `"ovnd capture" shows the sender; for a guest, capture on its manager`},

	// Forwards and SOCKS.
	{"proxy_foreign_sender", "the datagram's socket is another user's, or was closed at once", `keep the socket open, or use "ovnd proxy --all-users" or "ovnd forward --all-users"`},
	{"proxy_malformed", "a wrong SOCKS header, or a SOCKS fragment", "check the client"},
	{"proxy_flows_full proxy_queue_full", "too many flows, or 64 datagrams are already waiting for a new flow to open", "send less"},
	{"proxy_unreachable", "the destination does not exist or refuses", `run "ovnd check"`},
	{"proxy_answer", "the answer cannot be sent to the client: with its SOCKS header it may exceed 65,507 bytes", "send smaller answers"},

	// Rules.
	{"denied", `the rules of a service, or those of "ovnd invite create --allow", forbid it`, `"ovnd service inspect --pretty NAME" shows the rules; "ovnd capture --drops" shows the sender`},
	{"unknown_source", "the destination has rules, and no manager has identified the source address within 1 s", "check that this node reaches a manager"},
	{"flows_full", "a task with rules has 262,144 flows, and this source has most of them; or a task with ovnd.client-address=keep has too many; or the gateway's NAT has no free port for a flow", "reuse connections, or add replicas"},
	{"fault", "a fault that you injected has dropped or refused the packet", `end the command "ovnd fault"`},
	{"fault_queue", "the queue of a fault's rate limit is full, or 64 MiB wait for one fault", "none for TCP, which slows down; other protocols have to send less"},

	// What tasks send.
	{"multicast", "multicast or broadcast on a network without it, or for IPv6 on an overlay", `use "ovnd network create --opt ovnd.multicast=true NAME"`},
	{"no_member", "nobody has joined the multicast group", "none needed"},
	{"multicast_rate groups_full", "a task sends too many multicast packets, or joins too many groups", "send or join less"},
	{"spoofed_source", "the source address is not the task's own, or the packet names a client and is not from a load balancer", "let the program bind its own address, or use a bridge"},
	{"too_big", "the packet is larger than the MTU", "the sender is told by ICMP; if TCP hangs, lower the MTU"},
	{"host_too_big", "a packet to the outside exceeds the machine's path MTU, and the sender has set the Don't Fragment bit", "none: the sender is told by ICMP"},
	{"host_send_error", "the machine has no route for a packet to the outside, or its firewall refuses the packet", "check the machine's routes and firewall"},
	{"egress_refused", "tasks must not reach this outside address, or the task's allowlist lacks it", `see "ovnd flows --denied", and the node's log`},
	{"task_queue_full", "a task sent faster than the node read, and the queue of its interface was full", "send less, or give the node more CPU time"},
	{"malformed", "not an IP packet, or contradictory lengths", "check the program that sends raw packets"},

	// Between nodes.
	{"no_buffers", "tasks send faster than the network card can transmit, and their queue is too long", "none for TCP, which slows down by these losses; lower the rate of UDP"},
	{"unreachable", "no route to the other node", "check the machine's routes"},
	{"firewall", "the machine's firewall refuses a packet to another node", "allow UDP 4789"},
	{"send_error", "the kernel refused to send", "the node's log has the error"},
	{"truncated", "a datagram arrived incomplete", `"ovnd doctor --peer" checks the path`},
	{"queue", "the receive queue has stayed full for too long; packets are dropped early to keep delay low", "none: it is normal under load"},
	{"ecn", "a packet got a congestion mark, but its transport does not support ECN (RFC 6040)", "none: it is normal under load"},
	{"unknown_vtep", "a VXLAN packet came from an address that is not a node of the network", `"ovnd status" names an unknown sender. If the sender is a node, its gossip has not arrived: check TCP and UDP 7946`},
	{"unknown_vni", "VXLAN for a network that this node has left, or from a device with another VXLAN ID", `after a node leaves a network, the drops stop within seconds. If a device is the sender, "ovnd status" names it`},
	{"stolen_source foreign_source", "the inner address belongs to another node, or is outside the subnet", `two devices use one address: keep external ones out of the range of "ovnd network create --ip-range"`},
	{"foreign_vip", "another node sent a packet to a VIP, although the sending node has to translate VIPs itself", "check external devices' routes"},
	{"wrong_mac", "the frame does not have the destination's MAC address", "flush the external device's ARP cache"},
	{"split_horizon", "the packet came from another node, and would have to be forwarded to another node again", "check the external device's routes"},
	{"bad_vxlan bad_frame vlan ethertype", "not VXLAN with an untagged IP or ARP frame", "look for another program that sends to UDP 4789, or a device or container that sends other frames"},
	{"reserved_bits", "reserved VXLAN bits are set", `use "ovnd network create --opt ovnd.vxlan.reserved=ignore NAME"`},

	// Sealed packets.
	{"no_session", "no session with the node yet", `see the table of sessions in "ovnd status": ports may be closed, or clocks apart`},
	{"handshake", "a handshake message was refused", `see the refused handshakes in "ovnd status"`},
	{"clear_text", "plain VXLAN for an encrypted network, or from a node with which this one encrypts", `none: it is normal for seconds after an upgrade or "ovnd up --seal". Otherwise the sender is not an ovnd node, or is an attacker`},
	{"unknown_session", "the datagram is encrypted for a session that has ended", "none: it is normal for seconds after a restart"},
	{"bad_sealed", "the datagram is damaged or forged", "check the link. If the link is sound, somebody forges datagrams"},
	{"replayed", "a datagram arrived twice, or very late", "none: it is normal on links that duplicate packets"},
	{"foreign_node", "the sender is not on this network", "none: the drops stop when gossip has arrived"},
	{"unclaimed_source", "the sender has not announced this address in time", "check TCP and UDP 7946"},

	// Links of guests.
	{"guest_malformed", "a packet on the link is not IPv4", "none: guests have IPv4 only"},
	{"guest_queue_full", "packets come faster than the TLS connection can send them", "a few drops are normal: they slow bulk transfers down, so that other flows do not wait. If there are many, let UDP through to the manager's swarm port"},
	{"guest_send", "the kernel refused a datagram, or the send queue is full", "none, if the machine is changing networks or a transfer saturates the link"},
	{"guest_bad_sealed", "a datagram is damaged or forged, or belongs to no current link", "none: it is normal just after a reconnection"},
	{"guest_replayed", "a datagram came twice, or very late", "none"},
	{"guest_address", "a packet is from or to an address that the guest does not have, or a sidecar uses its service's address for a packet that is not an answer", "none: it is normal just after a command has ended"},
	{"guest_bandwidth", "the guest exceeds the invitation's bandwidth", `give "ovnd invite create --bandwidth" a higher rate`},
	{"guest_unverified", "too many probes from an address that has not returned its cookie", "none: packets take the TLS connection until UDP passes in both directions"},
	{"guest_receive_overflow", "datagrams came faster than this end read them (Linux only)", "send less, or raise net.core.rmem_max to 4 MiB and restart the guest"},
	{"guest_disconnected", "the guest has no connection to a manager", "check that a manager runs, and that the guest reaches its port"},
	{"stack_bad_checksum stack_wrong_address", "the sender has built a malformed packet", "capture on the manager to find it"},
	{"stack_backlog_full stack_too_many_connections", "clients open connections faster than an exposed program accepts them, or too many are open", "none: clients try again"},
	{"stack_port_closed", "a datagram came to a port without a socket", "none for late answers"},
	{"stack_forward_failed", "the exposed program does not answer", "start it, or correct its port"},
}

// HandshakeHelp explains why a node has refused handshakes.
var HandshakeHelp = HelpTable{
	{"no_identity", "this node has no certificate yet", "wait until it has joined"},
	{"identity", "the peer's certificate or signature is not valid", `check both clocks ("ovnd doctor")`},
	{"revoked", "the peer was removed from the swarm", "it has to join again"},
	{"epoch no_key", "the two nodes have no common key from the managers yet", "check that both reach a manager"},
	{"no_static_key", "gossip has not announced the peer's key", "check TCP and UDP 7946"},
	{"suite", "the two nodes have no cipher in common", "run the same version on both. The CPU does not matter: each cipher also works without hardware support"},
	{"mac", "the message was meant for this node before its restart, or comes from a stranger", "none: it is normal for seconds after a restart"},
	{"crossing", "both nodes began a handshake at the same time, and this node's handshake wins", "none needed"},
	{"replay unexpected", "the message is a repetition, is late, or answers no handshake of this node", "none: it is normal on links that duplicate or delay"},
	{"node", "a different node answered than the one that this node called", "none: an address has moved, and the drops stop when gossip has arrived"},
	{"queue cookie rate half_open", "too many handshakes at once", "none while sessions exist; otherwise find the sender"},
	{"length payload handshake", "damaged, forged, or of a later version", "use one version of ovnd on all nodes"},
	{"chain", "this node's certificate chain does not fit in a handshake", "use fewer or smaller intermediate certificates"},
}

// RelayHelp explains the drops of packets that are relayed over TLS.
var RelayHelp = HelpTable{
	{"no_route", "no relay has a connection to the destination", "none for gossip to a node that has stopped"},
	{"expired", "no connection was made within 2 s", "check that both nodes reach a manager"},
	{"queue_full memory", "packets come faster than one connection, or all together, can send them", "none for a few: they keep bulk transfers from delaying other flows. Otherwise let UDP through"},
	{"closed", "the connection ended before the packet was sent", "none needed"},
	{"invalid", "the packet is too long, or of an unknown kind", "use one version of ovnd on all nodes"},
	{"clone", "the sender uses the identity of another running node", "delete the copied state directory, and join again"},
}
