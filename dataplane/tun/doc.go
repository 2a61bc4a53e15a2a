// Package tun creates TUN and TAP devices that carry super-packets, and reads and writes
// those with one system call each.
//
// It uses wireguard/tun to configure a TUN device and to negotiate offloads.
// Reads and writes use the descriptor directly: those of wireguard/tun handle one
// wire packet at a time, which costs two thirds of the throughput. Each transfers a
// virtio_net_hdr (package pkt) and an IP packet of up to 64 KiB. On a TAP device an
// Ethernet header lies between them.
package tun
