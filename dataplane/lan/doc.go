// Package lan has the state that the switch needs to treat a sandbox as a host on a LAN.
//
//	host.go         the privileges and addresses of the sandbox
//	macs.go         the MACs that a bridge has learned
//	conntrack.go    the flows of the NAT between the sandbox's interfaces and the gateway bridge
//	igmp*.go        the multicast groups that the sandbox has joined
//	unsupported.go  the packets that ovnd cannot carry, for warnings
//
// For a container with several addresses, the gateway's NAT tracks 16,384 established TCP connections, and as many
// other flows. When either table is full, a new flow evicts the least recently used flow of that table. Two addresses
// of the container can use the same source port at the same time.
//
// On a bridge, a container with IPv6 prefers the same replicas of a service each time, because glibc then sorts a
// name's IPv4 addresses by their distance from the container's own.
package lan
