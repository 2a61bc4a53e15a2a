// Package directory contains what a node knows about its overlay networks: the
// inner address, the VTEP and the names of each endpoint.
//
// Package discovery publishes an immutable [Snapshot] of a network at each change.
// Forwarding table, ARP and ND answers, load balancer, DNS and inspect all load the
// same snapshot from the [Store] and keep no list of their own, so that no two of
// them can disagree.
//
// [ParseOptions] reads the options of a network, both where a network is created, to
// refuse options that cannot work, and where one arrives, to build its snapshot.
package directory
