// Package lan has the state by which the switch treats a sandbox as a host on a LAN.
//
//	host.go         what the sandbox may do
//	macs.go         the MACs that a bridge has learned
//	conntrack.go    the flows of the NAT between the sandbox's interfaces and the gateway bridge
//	unsupported.go  the packets that ovnd cannot carry, for warnings
package lan
