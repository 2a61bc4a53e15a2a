package workload

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"net/netip"
	"os"
	"slices"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// addrFor returns the task's address for a client of a port: its ULA if both the client and the server have IPv6.
func (pt *portTarget) addrFor(client netip.Addr, to *taskAddr, port directory.Port) netip.Addr {
	canAnswer := to.reaches6(client) || client.IsLoopback() && to.ula.IsValid() // that one appears as the gateway
	if !client.Unmap().Is6() || !canAnswer || !pt.ns.hasOwn6.get(func() bool { return hasAddr6(pt.ns.pid(), to.own6) }) {
		return to.addr
	}
	// A TCP server on IPv4 alone resets the connection. ICMP is no such signal for UDP: the kernel limits its rate.
	receives := func(a netip.Addr) bool { return a == to.own6 || a == netip.IPv6Unspecified() }
	if port.Protocol == directory.UDP && !slices.ContainsFunc(pt.ns.boundUDP(port.Target), receives) {
		return to.addr
	}
	return to.ula
}

// hasAddr6 reports whether the network namespace of a process has an IPv6 address. A task loses its ULA by the
// sysctl disable_ipv6, and would then not answer at all.
func hasAddr6(pid int, a netip.Addr) bool {
	list, _ := os.ReadFile(fmt.Sprintf("/proc/%d/net/if_inet6", pid)) // the task may have ended
	return bytes.Contains(list, hex.AppendEncode(nil, a.AsSlice()))
}
