package workload

import (
	"cmp"
	"fmt"
	"io"
	"net/netip"
	"slices"

	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/packet/ip6"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/node/internal/overlay"
)

// An attachment is a sandbox's endpoint on a network of the swarm.
type attachment struct {
	model.Attachment
	Aliases []string // of this sandbox alone
	// Links are names that this sandbox alone has for others on the network: the name that
	// each stands for.
	Links      map[string]string `json:",omitempty"`
	Service    *serviceBinding   `json:",omitempty"`
	GwPriority int               `json:",omitempty"`
}

// A serviceBinding makes an endpoint a backend of a service.
type serviceBinding struct {
	ID, Name string
	VIP      netip.Addr
	Way      directory.Way
	Balance  directory.Balance `json:",omitempty"`
	Aliases  []string
	Ports    []directory.Port // on the ingress network

	// ClientAddress is only in the records of 0.11. Later ones have a clientSetting.
	ClientAddress directory.ClientAddress `json:",omitempty"`
	StableSlots   bool                    `json:",omitempty"`
}

// A networkInterface is one network interface of a task. Task.mu guards it.
type networkInterface struct {
	sandbox.Interface
	attachment *attachment        // nil: on the gateway bridge
	port       io.Closer          // of the switch; nil until the init has connected
	switchPort *dataplane.Port    // the same port, unless the task has no namespaces
	stack      *overlay.StackHost // the same port, if the task has no TUN device
	meter      *flowlog.Meter     // of that port; may be nil
	unprotect  func()             // lifts the rules of its service, or its guard on the gateway bridge; nil: it has neither
	// connections is the argument of the last call of taskNetwork.protect.
	connections func() []firewall.Flow
	// hotplugged marks an interface that was added while the task ran. If its init does not
	// hold its device, that ends with the node's process: see Task.Replug.
	hotplugged bool
	// hidden marks an interface on the gateway bridge without a device: see defaultroute.go.
	hidden bool
}

func (in *networkInterface) addr() netip.Addr { return in.Addrs[0].Addr() }

// portAddrs returns the addresses of the interface's port. On the gateway bridge these always include the ULA,
// because a port cannot change, and the task may get IPv6 while it runs.
func (in *networkInterface) portAddrs() []netip.Prefix {
	if in.attachment != nil {
		return slices.DeleteFunc(slices.Clone(in.Addrs), func(p netip.Prefix) bool { return ip6.IsOnBridge(p.Addr()) })
	}
	return []netip.Prefix{in.Addrs[0], ip6.PrefixOnBridge(in.Addrs[0])}
}

func (in *networkInterface) onIngress() bool {
	return in.attachment != nil && in.attachment.Network.Ingress
}

// An interfaceList has a task's interfaces in the order of their creation.
type interfaceList []*networkInterface

// devices returns the interfaces as a sandbox knows them.
func (l interfaceList) devices() []sandbox.Interface {
	list := make([]sandbox.Interface, 0, len(l))
	for _, in := range l {
		if !in.hidden {
			list = append(list, in.Interface)
		}
	}
	return list
}

// attached returns the interfaces without that on the gateway bridge.
func (l interfaceList) attached() interfaceList {
	return slices.DeleteFunc(slices.Clone(l), func(in *networkInterface) bool { return in.attachment == nil })
}

// own returns the interfaces on the user's networks: neither ingress nor the gateway bridge.
func (l interfaceList) own() interfaceList {
	return slices.DeleteFunc(l.attached(), (*networkInterface).onIngress)
}

// bridge returns the interface on the gateway bridge that carries the default route's traffic, or nil.
func (l interfaceList) bridge() *networkInterface { return cmp.Or(l.onBridge(false), l.onBridge(true)) }

// onBridge returns the hidden interface on the gateway bridge, or the one with a device, or nil.
func (l interfaceList) onBridge(hidden bool) *networkInterface {
	for _, in := range l {
		if in.attachment == nil && in.hidden == hidden {
			return in
		}
	}
	return nil
}

// hiddenAddr returns the address of the hidden interface, or the zero Addr.
func (l interfaceList) hiddenAddr() netip.Addr {
	if in := l.onBridge(true); in != nil {
		return in.addr()
	}
	return netip.Addr{}
}

// bridgeAddr returns the address on the gateway bridge, or the zero Addr.
func (l interfaceList) bridgeAddr() netip.Addr {
	if in := l.bridge(); in != nil {
		return in.addr()
	}
	return netip.Addr{}
}

// connected reports whether the data plane serves the interfaces.
func (l interfaceList) connected() bool {
	return slices.ContainsFunc(l, func(in *networkInterface) bool { return in.port != nil })
}

// external reports whether one of the task's own networks is not --internal.
func (l interfaceList) external() bool {
	return slices.ContainsFunc(l.own(), func(in *networkInterface) bool { return !in.attachment.Network.Internal })
}

// ofInit returns the interfaces whose devices the init has created.
func (l interfaceList) ofInit() interfaceList {
	return slices.DeleteFunc(slices.Clone(l), func(in *networkInterface) bool { return in.hotplugged || in.hidden })
}

// nextDevice returns the first device name that is free.
func (l interfaceList) nextDevice() string {
	for i := 0; ; i++ {
		name := fmt.Sprintf("eth%d", i)
		if !slices.ContainsFunc(l, func(in *networkInterface) bool { return in.Name == name }) {
			return name
		}
	}
}

// aliasOf returns the task's address on the application's network. Servers that listen
// at that address must be reachable through published ports too. Only the interface on
// the ingress network has an alias.
func (l interfaceList) aliasOf(in *networkInterface) netip.Addr {
	if !in.onIngress() {
		return netip.Addr{}
	}
	for _, other := range l.own() {
		if other.addr().Is4() == in.addr().Is4() {
			return other.addr()
		}
	}
	return netip.Addr{}
}

// A taskAddr is an address of a task on one of its networks.
type taskAddr struct {
	networkID string
	addr      netip.Addr
	own4      netip.Addr     // the address by which the task knows addr
	ula       netip.Addr     // on the gateway bridge; zero: none
	own6      netip.Addr     // the address by which the task knows ula
	routes6   []netip.Prefix // see sandbox.Interface
}

// reaches6 reports whether the task has a route to an IPv6 address outside.
func (to *taskAddr) reaches6(a netip.Addr) bool {
	contains := func(p netip.Prefix) bool { return p.Contains(a) }
	return to.ula.IsValid() && (len(to.routes6) == 0 || slices.ContainsFunc(to.routes6, contains))
}

// hostAddr returns the address to which ports in host mode lead: on the gateway bridge or, if
// all networks are internal, on the first of these. It is nil if there is no such interface.
func (l interfaceList) hostAddr() *taskAddr {
	in := l.bridge()
	if own := l.own(); in == nil && len(own) > 0 {
		in = own[0]
	}
	if in == nil {
		return nil
	}
	exit := cmp.Or(l.exit(), in)
	to := &taskAddr{networkID: in.NetworkID, addr: in.addr(), own4: exit.addr()}
	if in.attachment == nil && len(in.Addrs) > 1 {
		to.ula = in.Addrs[1].Addr()
		to.routes6 = in.Routes6
		_, hop := exit.hops()
		to.own6 = hop.Addr
	}
	return to
}
