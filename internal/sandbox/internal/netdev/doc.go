// Package netdev creates interfaces, routes and the resolver's sockets in the network
// namespace of the calling process.
//
// It runs inside that namespace: in the shim, or in a process of package attach. The node
// uses [Resolver] for the sockets that it receives.
package netdev
