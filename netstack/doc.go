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
// Each stack runs its clients' short connections on an event loop, see stack_loop.go.
//
// A backend in a sandbox of this node needs no packets: [LocalSockets] opens a socket of the
// kernel there.
//
// A [Link] carries super-packets of up to 64 KiB with their offload metadata both ways, as
// a TUN device does. Between two ports of a node TCP data is neither segmented nor
// summed up.
package netstack
