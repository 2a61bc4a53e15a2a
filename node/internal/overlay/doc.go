// Package overlay runs a node's networks: their addresses, routes and keys.
//
// An [Overlay] lives as long as the process, and has the node's own networks of driver
// bridge. A [Membership] lives while the node is in one swarm. It connects the data plane,
// gossip, encryption, NAT traversal, the load balancers and the gateway bridge.
package overlay
