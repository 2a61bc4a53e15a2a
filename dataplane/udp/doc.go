// Package udp holds the underlay's sockets. They send and receive many VXLAN
// datagrams with one system call.
//
// Each worker receives at a socket of its own, bound to the VXLAN port, with
// UDP_GRO: one receive returns up to 64 KiB of datagrams of one size from one
// sender. The kernel spreads flows over the sockets by the outer addresses and
// ports (SO_REUSEPORT).
//
// Datagrams are sent with UDP_SEGMENT, up to 64 KiB of them at once, from a few
// more sockets. Their ports are the entropy by which receivers, routers and network
// cards spread flows (RFC 7348 §5). Nothing can be sent to those sockets.
// No send waits: datagrams for a full line are queued by destination (package sendq).
//
// Over IPv4 outer packets do not have DF set and are not fragmented on this
// machine; routers may fragment them, as those of a kernel VXLAN device. Over IPv6
// the kernel's path MTU discovery applies. In both cases a datagram that is too big
// fails with EMSGSIZE.
//
// # A full line
//
// Behind a destination's send queue, up to about 250 KB of each source port wait in the card's own queue. A UDP stream
// through a card of 4 Mbit/s thus arrives within 0.8 s, four streams within 1.4 s, and one at 1 Mbit/s within 1.8 s.
// When an upload first saturates a slow card, a bulk transfer to another destination can pause, because destinations
// share sockets. The pause lasts until the card has sent a quarter of the socket's buffer.
package udp
