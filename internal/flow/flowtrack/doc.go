// Package flowtrack has the basics of connection tracking and NAT. The tables of VIPs, the firewall, the flow log and
// the guests all use it.
//
//	parse.go      the headers of a packet
//	key.go        the flow of a packet
//	flow.go       who opened a flow, how far it has come, and when a table forgets it
//	fragments.go  the flow of a later fragment
//	rewrite.go    NAT: new addresses and ports, with incremental checksum updates
//
// A table belongs to one port of the switch, or to one guest. That end of a flow is local, and the other is remote.
//
// Port numbers never decide who opened a flow. A table knows the opener from the first packet, from the previous
// process, or from the sockets of the local end. Otherwise the opener is [Unknown].
package flowtrack
