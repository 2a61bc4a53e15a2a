// Package encap reads and writes the bytes on the wire: VXLAN, Ethernet, IP, TCP, UDP,
// ARP, IPv6 Neighbour Discovery, the ICMP errors that path MTU discovery needs,
// and how many bytes each layer costs.
//
// # The wire
//
// One inner IP packet travels between two VTEPs as in RFC 7348 §5:
//
//	|<---------------- Overhead: 50 over IPv4, 70 over IPv6 --------------->|
//	| outer IP 20 or 40 | UDP 8, port 4789 | VXLAN 8 | inner Ethernet 14    | inner IP packet |
//	|<------ written by the host's UDP socket ---->|                        |<-- inner MTU -->|
//
// The VXLAN header is eight bytes; R bits are zero when sent:
//
//	 0                   1                   2                   3
//	 0 1 2 3 4 5 6 7 8 9 0 1 2 3 4 5 6 7 8 9 0 1 2 3 4 5 6 7 8 9 0 1
//	+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
//	|R R R R I R R R|                   Reserved                    |
//	|         VXLAN network identifier (VNI)        |    Reserved   |
//	+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+-+
//
// A sandbox's TUN device carries bare IP packets, so the inner Ethernet header
// is synthesised on the way out and checked and removed on the way in. VLAN tags
// other than a priority tag (VLAN 0) do not pass; see [ParseEthernet].
//
// # How the package is used
//
// Parse functions return values and slices that alias their argument. [ParseIP]
// reads an IP header of either version; the functions for flow hash, MSS clamp,
// Neighbour Discovery and ICMP errors take its result. Put functions write to the
// start of the caller's slice. They panic if it is too short, which is a bug of the
// caller. No function allocates, which tests check, or has state, so all are safe
// for concurrent use on different packets.
//
// The examples build a frame and decode it. To get real ones, run
//
//	ovnd capture --underlay -c 10 -w vxlan.pcapng
//
// on a node while a task talks to a task of another node. The UDP payload of each captured packet is a VXLAN frame, also
// on an encrypted network. `tcpdump -X -r vxlan.pcapng` prints the bytes.
//
// Errors are sentinels without details: callers count them instead of printing them.
package encap
