// Package netstack runs TCP/IP stacks (gVisor) in this process, each at a port of the
// switch:
//
//	sandbox ── TUN ── switch ── stack port ── Link ── gVisor stack ── Balancer, Egress, Host
//	                                                                     │
//	                                         backends on the network, or sockets of the host
//
// [Balancer] has the VIPs of one network and proxies connections to the backends of its
// services. [Ingress] serves published ports by it, and [PortForward] those in host mode.
// [Egress] is the gateway by which sandboxes reach the outside, and [Host] an endpoint of a
// network for programs without a TUN device.
//
// Files have the prefix of their job: balancer, ingress, egress or host. All four use stack, which
// wraps gVisor, and proxyconn, which copies between two connections by the rules of package splice.
//
// Each stack has an event loop (stack_loop.go), which the switch's workers run. It handles the handshakes of clients,
// and the connections between the stack and a socket of the kernel while they exchange small messages. So one core
// limits these. A connection leaves the loop while it carries bulk data (proxyconn_bulk.go). The small segments of all
// connections go to the switch in batches, and a socket joins a poller only if it has to wait.
//
// Goroutines copy between a VIP and a backend on another node, and for [Splice], whose caller keeps the socket.
//
// A backend in a sandbox of this node needs no packets: [LocalSockets] opens a socket of the
// kernel there, bound to the client's address. A mark and a routing rule keep its packets on the
// sandbox's loopback interface, and TCP_INFO counts them as if the switch had carried them. UDP,
// IPv6, sandboxes of older versions or other engines, and kernels without policy routing use packets.
//
// A [stacklink.Link] carries super-packets of up to 64 KiB with their offload metadata both ways, as
// a TUN device does. Between two ports of a node TCP data is neither segmented nor
// summed up.
//
// # Cost
//
// Of a node's CPU time for a new connection to the outside, kernel sockets take 45 %, gVisor 21 to 24 % and the TUN
// device 13 to 16 %. Neither IPv6 nor an allowlist of 1,000 hosts changes the speed by more than 4 % (the benchmark's
// subjects ovnd-egress-ipv6 and ovnd-egress-list).
//
// With 64 busy connections to the outside, a request takes two system calls of its own and a share of the batches. Kernel
// sockets take 38 % of its CPU time, gVisor 33 % and the TUN device 20 %.
package netstack
