// Package bench compares ovnd with other programs, in one run:
//
//   - [RunPath] measures the path between two nodes, beside raw veth, the
//     kernel's VXLAN, wireguard-go and other installed programs. With a [Line] it
//     measures uploads and downloads on a slow, long or lossy link, and with a [Peer] the
//     real link to a second machine (role_agent.go).
//   - [RunVIP] measures connections to services, [RunDNS] the name server.
//   - [RunEncap] measures the steps of a packet's path in memory.
//   - [RunScale] measures large networks.
//
// Each returns a report (package bench/report).
//
// Each subject has a "plane": a path between two hosts of package lab, which a veth
// pair connects:
//
//	host a                                        host b
//	source ─ tun/vxlan/veth ─ plane ═ veth ═ plane ─ tun/vxlan/veth ─ sink
//
// A plane that is a program runs as a process on each host, so that its CPU
// time can be counted separately. Sources and sinks are processes too: the calling
// program, started again with a role ([RunChild]). In each round a test is run on
// every plane in turn, and planes are compared within a round, because other load
// on the machine then affects both.
//
// No process outlives a run. Children exit when their standard input closes, when
// the thread that started them exits (PR_SET_PDEATHSIG), and when the lab is
// closed.
//
// # Subjects
//
// The inner MTU is 1450 on plain networks, 1424 on encrypted ones, 1400 for guests, 1420 for wireguard-go and 1440 for
// Nebula. The gateway has a node's MTU. Each peer runs as its manual recommends for speed (plane_peers.go), and
// the report has its version and options.
//
// Nodes keep their flow log, except in ovnd-no-flows. ovnd-ethernet has the TAP devices of containers. The kernel's TCP
// uses --congestion, by default CUBIC, also in gateways and proxies. For guests, fixed answers replace the manager's
// control plane. If a subject is a library, such as ovnet, its cpu includes the traffic generator.
//
// A single interval can exceed the line's rate: after a loss, TCP holds data back and then delivers it in a burst.
package bench
