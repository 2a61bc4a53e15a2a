// Package veth creates the network devices of containers on machines without TUN: a
// veth pair with one end in the container, and a packet socket at the other.
//
// The other end is alone in a network namespace that only the socket keeps open. So the
// container sees one device, and the pair disappears when the last descriptor of the
// socket is closed, like a TUN device. The switch reads the socket like a queue of a TAP device.
package veth
