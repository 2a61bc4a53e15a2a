package lifecycle

import (
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/host/netmon"
	"github.com/ovnd/ovnd/node"
)

// replaceInterfaces puts the addresses of the node's last run in the place of the interfaces that its options name,
// where the node has to keep them. It reports whether that concerns --advertise-addr.
func (f *upFlags) replaceInterfaces(paths statedir.Paths) (advertise bool) {
	if f.Ephemeral { // it has a last run only if it was killed, or restarts itself
		return f.keepAddrs(statedir.LastSwarmAddrs(statedir.Swarm.In(statedir.Ephemeral.In(paths.StateDir))))
	}
	last := statedir.LastSwarmAddrs(paths.SwarmDir())
	isKept := f.keepAddrs(last)
	return f.replaceLateInterfaces(last) || isKept
}

// keepAddrs replaces the interfaces that still have their last address. They may have got further ones, such as the
// floating address of keepalived. It reports whether that concerns --advertise-addr.
func (f *upFlags) keepAddrs(last statedir.SwarmAddrs) (advertise bool) {
	all := []netip.Addr{last.AdvertiseAddr.Addr(), last.ListenAddr.Addr(), last.DataPathAddr}
	keep := func(value *string, had netip.Addr) bool {
		candidates := []netip.Addr{had}
		if _, err := node.ParseAddr("", *value); err != nil { // also a new option gets the address that the node has there
			candidates = append(candidates, all...)
		}
		name, port, err := net.SplitHostPort(*value)
		if err != nil {
			name = *value
		}
		i := slices.IndexFunc(candidates, func(addr netip.Addr) bool { return hasAddr(name, addr) })
		if i < 0 {
			return false
		}
		if *value = candidates[i].String(); err == nil {
			*value = net.JoinHostPort(*value, port)
		}
		return true
	}
	keep(&f.node.Listen, last.ListenAddr.Addr())
	keep(&f.node.DataPath, last.DataPathAddr)
	keep(&f.DNS, netip.Addr{})
	return keep(&f.node.Advertise, last.AdvertiseAddr.Addr())
}

// hasAddr reports whether there is an interface of that name, and whether it has an address.
func hasAddr(name string, addr netip.Addr) bool {
	ifc, err := net.InterfaceByName(name)
	if err != nil {
		return false
	}
	addrs, _ := ifc.Addrs() // then it has none
	return slices.ContainsFunc(addrs, func(a net.Addr) bool { return strings.HasPrefix(a.String(), addr.String()+"/") })
}

// replaceLateInterfaces puts a member's last addresses in the place of interfaces that are missing or have no address
// yet. The node then starts offline, and waits. It reports whether that concerns --advertise-addr.
func (f *upFlags) replaceLateInterfaces(last statedir.SwarmAddrs) (advertise bool) {
	isLate := func(value string, had netip.Addr) bool {
		_, err := node.ParseAddr("", value)
		return value != "" && err != nil && had.IsValid() && !netmon.IsLocal(had)
	}
	if isLate(f.node.Listen, last.ListenAddr.Addr()) {
		f.node.Listen = last.ListenAddr.String()
	}
	if isLate(f.node.DataPath, last.DataPathAddr) {
		f.node.DataPath = last.DataPathAddr.String()
	}
	name, _, _ := strings.Cut(f.node.Advertise, ":")
	_, err := net.InterfaceByName(name)
	isInterface := err == nil || name == last.Interface // and no host name
	if advertise = isInterface && isLate(f.node.Advertise, last.AdvertiseAddr.Addr()); advertise {
		f.node.Advertise = last.AdvertiseAddr.String()
	}
	return advertise
}
