// Package nattraversal finds and measures the paths between this node and other ovnd nodes: through NAT,
// around firewalls, and with their path MTU.
//
// A path rests until a packet needs it, and again 10 s after the last one. A resting path costs no
// messages and no timers.
//
// # Through NAT
//
// A node behind NAT has an address in gossip that is made from its node ID; see
// [encap.NodeAddr]. A [Traversal] maps such addresses to paths. The first packet of a pair goes
// via a relay (package relay) at once. Meanwhile both nodes look for a direct path, as in ICE
// (RFC 8445):
//
//  1. Each gathers its candidates: its local addresses, a port that its router mapped (package
//     portmap), and its reflexive addresses, which nodes with real addresses report as a STUN
//     server would (RFC 8489).
//  2. One node sends its candidates to the other, which pings each of them and answers with its
//     own. The pings of both sides punch holes in the routers. Behind a symmetric NAT
//     (endpoint-dependent mapping, as in clouds and some CGNAT) that works only if the other side
//     is reachable.
//  3. A candidate that answers becomes the direct path once its MTU is known. Of several the
//     fastest wins.
//  4. Pings go on while packets flow. If the answers stop, packets go via a relay again, and the
//     search is repeated with exponential backoff.
//
// Candidates and pings are sealed in the session of the two nodes, as all their packets. They go
// from the data port to the data port, so no further port has to be opened, and no address gets a
// ping that the other node has not named or sent from.
//
// # Between real addresses
//
// Packets take the native route: from a source port to the peer's data port, as to any VTEP. Pings
// take the same route. If they fail while the peer answers in another way, the pair takes a detour:
// it is treated as if NAT lay between, until the native route answers again.
//
// Those pings are sealed. Further ones travel inside VXLAN, and if only these fail, the pair seals its plain networks
// on the native route (vxlan.go).
//
// # Path MTU
//
// Padded pings find the MTU of each route over UDP and keep confirming it (RFC 8899; pmtu.go).
package nattraversal
