package model

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/packet/ip6"
)

// GatewayMTU is the MTU of the gateway bridge, in bytes.
const GatewayMTU = 1500

// An Interface is one network device of a sandbox. Its JSON form is sent on the node's
// socket.
type Interface struct {
	Name        string         `json:"name"` // "eth0"; at most 15 bytes
	NetworkID   string         `json:"network_id"`
	NetworkName string         `json:"network_name"`
	EndpointID  string         `json:"endpoint_id"`
	Addrs       []netip.Prefix `json:"addrs"` // address and length of its subnet
	MAC         encap.MAC      `json:"mac"`   // on the wire, and of an Ethernet device
	MTU         int            `json:"mtu"`   // of inner IP packets
	Queues      int            `json:"queues"`
	Gateway     netip.Addr     `json:"gateway,omitzero"` // of the default route, also of that for a ULA in Addrs; zero: none
	Routes      []netip.Prefix `json:"routes,omitempty"` // beyond the subnets, without gateway
	// Routes6 are the ranges that a ULA in Addrs reaches via the gateway; empty: all, by a default route.
	Routes6 []netip.Prefix `json:"routes6,omitempty"`
	// Ingress marks the network of published ports. The sandbox's host name does not
	// stand for its address there, unless there is no other network.
	Ingress bool `json:"ingress,omitempty"`
	// Veth makes the device a veth pair, for machines without TUN. Its only queue is a
	// packet socket: see package veth.
	Veth bool `json:"veth,omitempty"`
	// Ethernet makes the device a TAP device instead of a TUN device, and lets a veth pair use ARP.
	Ethernet bool `json:"ethernet,omitempty"`
	// Multicast adds routes for multicast and for the limited broadcast address.
	Multicast bool `json:"multicast,omitempty"`
	// Bridge makes the device like one on a bridge of Docker: it forwards, its neighbour entries expire, and with an
	// IPv6 subnet it has a link-local address.
	Bridge bool `json:"bridge,omitempty"`
	// LeadsOut is set if Gateway is that of the interface's own network, and not the gateway bridge. Of several such
	// interfaces all but one are Standby, and have no routes via their gateways.
	LeadsOut bool `json:"leads_out,omitempty"`
	Standby  bool `json:"standby,omitempty"`
	// Gateway6 is the gateway of the network's own IPv6 subnet. It leads to Routes6 alone, even if that is empty.
	Gateway6 netip.Addr `json:"gateway6,omitzero"`
}

// OnGatewayBridge reports whether the interface leads only to the outside.
func (in *Interface) OnGatewayBridge() bool { return in.Gateway.IsValid() && !in.LeadsOut }

// A HostEntry is one line of /etc/hosts.
type HostEntry struct {
	Addr  netip.Addr
	Names []string
}

// A Spec describes a sandbox. The node creates it when it attaches a sandbox to
// networks.
type Spec struct {
	ID         string // 64 hexadecimal digits, the container ID
	Name       string
	Hostname   string // empty: the first 12 digits of ID, as Docker
	Domain     string // of the host name, in /etc/hosts; may be empty
	Interfaces []Interface
	Hosts      []HostEntry // beyond localhost and the sandbox's own addresses
	ResolvConf []byte      // nil: the host's file stays
	Resolver   bool        // the init opens sockets for the node that answer at 127.0.0.11:53
	// Bare makes the command of a task an ordinary process of the machine, without
	// namespaces, with the machine's files and network. It still has an init. If there
	// are Interfaces, they are created in the node's own network namespace, which needs
	// CAP_NET_ADMIN there. Hosts, ResolvConf and Resolver have no effect, nor have a
	// Task's Mounts and Files.
	Bare bool
	// HostNetwork leaves the sandbox in the machine's network namespace, without interfaces
	// of its own.
	HostNetwork bool `json:",omitempty"`
	// JoinNetwork is the process ID of another sandbox's init, whose network this one
	// shares; 0: none. With HostNetwork it is the command of `ovnd test`, which takes the machine's place.
	JoinNetwork int `json:",omitempty"`
	// NetAdmin marks a network that a container with NET_ADMIN uses. Such a container has /dev/net/tun. The node's
	// connections reach the network only by its interfaces, where firewall rules and tc expect them.
	NetAdmin bool `json:",omitempty"`
	// Private has the directories of the user's nodes, for a command with a list of allowed hosts. Such a command sees
	// neither these nor the sockets below /run, through which it could ask for a way out.
	Private []string `json:",omitempty"`
	// KeptSocket is the path of one socket that such a command still sees, or empty.
	KeptSocket string `json:",omitempty"`
	// Test marks the command of `ovnd test`. It starts when the node sends SIGCONT, and none of its processes
	// outlives it or its caller.
	Test       bool   `json:",omitempty"`
	NodeSocket string // path of the node's sandbox socket
	Token      string // secret with which the init proves its ID to the node
}

// Hostname returns the host name of a sandbox.
func Hostname(s *Spec) string {
	if s.Hostname != "" {
		return s.Hostname
	}
	return s.ID[:12]
}

// HostEntries returns the names in the sandbox's /etc/hosts: its own, and then Hosts.
func (s *Spec) HostEntries() []HostEntry { return append(s.ownEntries(), s.Hosts...) }

// ownEntries returns the names of the sandbox's own addresses.
func (s *Spec) ownEntries() (list []HostEntry) {
	for _, in := range s.named() {
		for _, p := range in.Addrs {
			if !ip6.IsOnBridge(p.Addr()) { // a server that binds its host name must get IPv4's clients
				list = append(list, HostEntry{Addr: p.Addr(), Names: s.ownNames()})
			}
		}
	}
	return list
}

// ownNames returns the host name with its domain, its first label, as in Docker, and the
// sandbox's name.
func (s *Spec) ownNames() []string {
	full := Hostname(s)
	if s.Domain != "" {
		full += "." + s.Domain
	}
	names := []string{full}
	short, _, _ := strings.Cut(full, ".")
	for _, name := range []string{short, s.Name} {
		if name != "" && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return names
}

// UpdateHosts returns an /etc/hosts of the sandbox in which its own addresses are those
// of s.Interfaces.
func (s *Spec) UpdateHosts(file []byte) []byte {
	own := strings.Join(s.ownNames(), " ")
	var b strings.Builder
	for line := range strings.Lines(string(file)) {
		line = strings.TrimSuffix(line, "\n")
		if _, names, _ := strings.Cut(line, "\t"); names != own {
			b.WriteString(line + "\n")
		}
	}
	for _, h := range s.ownEntries() {
		fmt.Fprintf(&b, "%s\t%s\n", h.Addr, own)
	}
	return []byte(b.String())
}

// named returns the interfaces whose addresses the sandbox's host name stands for. A
// server that binds its own host name listens there, so these are the interfaces on the
// application's networks. Those on ingress and the gateway bridge are used only if
// there is no other.
func (s *Spec) named() []Interface {
	var own, ingress []Interface
	for _, in := range s.Interfaces {
		switch {
		case in.Ingress || in.NetworkName == "ingress":
			ingress = append(ingress, in)
		case !in.OnGatewayBridge():
			own = append(own, in)
		}
	}
	switch {
	case len(own) > 0:
		return own
	case len(ingress) > 0:
		return ingress
	}
	return s.Interfaces
}
