// Package flowtrack has what all tables of flows share: NAT for VIPs, the filter, the meter of the flow log, and a
// guest's conntrack.
//
//	parse.go  the headers of a packet
//	key.go    the flow of a packet
//	flow.go   who opened a flow, how far it has come, and when a table forgets it
//
// A table belongs to one port of the switch, or to one guest. That end of a flow is local, and the other is remote.
//
// Port numbers never decide who opened a flow. A table knows the opener from the first packet, from the previous
// process, or from the sockets of the local end. Otherwise the opener is [Unknown].
package flowtrack
