package workload

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"net/netip"
	"os"
	"slices"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// addrFor returns the task's address for a client of a port: its ULA if both the client and the server have IPv6.
func (t *Task) addrFor(client netip.Addr, to *taskAddr, port directory.Port) netip.Addr {
	canAnswer := to.reaches6(client) || client.IsLoopback() && to.ula.IsValid() // that one appears as the gateway
	if !client.Unmap().Is6() || !canAnswer || !t.hasOwn6.get(func() bool { return hasAddr6(int(t.netPID.Load()), to.own6) }) {
		return to.addr
	}
	// A TCP server on IPv4 alone resets the connection. ICMP is no such signal for UDP: the kernel limits its rate.
	receives := func(a netip.Addr) bool { return a == to.own6 || a == netip.IPv6Unspecified() }
	if port.Protocol == directory.UDP && !slices.ContainsFunc(t.boundUDP(port.Target), receives) {
		return to.addr
	}
	return to.ula
}

// noteStandIn warns when a server of the task first sees a stand-in.
func (t *Task) noteStandIn(target uint16) {
	if t.standInPort.CompareAndSwap(0, uint32(target)) {
		w := t.standInWarnings()[0]
		t.runner.log.Warn("a server sees IPv6 clients at stand-in IPv4 addresses", "task", t.Name(), "cause", w.Cause, "remedy", w.Remedy)
	}
}

// standInWarnings returns one warning if a server of the task has seen a stand-in.
func (t *Task) standInWarnings() []types.Warning {
	port := t.standInPort.Load()
	if port == 0 {
		return nil
	}
	remedy := "Make it listen on :: too"
	if to := t.hostAddr.Load(); to == nil || !to.ula.IsValid() {
		remedy = `Give the task IPv6 ("ovnd up --ipv6", and no sysctl disable_ipv6) and make it listen on ::`
	}
	return []types.Warning{{
		Code: types.WarnStandIn, Level: types.LevelWarning,
		Cause: fmt.Sprintf("Port %d of %s sees IPv6 clients at stand-in addresses in 240.0.0.0/4, "+
			"which Python, Symfony and others count as private: if the server trusts private addresses, it also trusts these outside clients", port, t.Name()),
		Remedy: remedy + ", or publish the port on an IPv4 address only",
	}}
}

// hasAddr6 reports whether the network namespace of a process has an IPv6 address. A task loses its ULA by the
// sysctl disable_ipv6, and would then not answer at all.
func hasAddr6(pid int, a netip.Addr) bool {
	list, _ := os.ReadFile(fmt.Sprintf("/proc/%d/net/if_inet6", pid)) // the task may have ended
	return bytes.Contains(list, hex.AppendEncode(nil, a.AsSlice()))
}
