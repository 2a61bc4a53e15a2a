package workload

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"net"
	"net/netip"
	"os"
	"sync"
	"time"

	"github.com/prometheus/procfs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/netutil/ip6"
)

// rereadFactor keeps a flood of clients from making the node read /proc all the time: an answer is used this many
// times as long as it took to get.
const rereadFactor = 20

// An ipv6Server finds out whether the server behind a port in host mode may have IPv6. It is safe for concurrent use.
type ipv6Server struct {
	port directory.Port

	mu       sync.Mutex
	possible bool
	expires  time.Time
}

// addrFor returns the task's address for a client. pid is a process in the task's network namespace.
func (s *ipv6Server) addrFor(client netip.Addr, to *taskAddr, pid int) netip.Addr {
	canAnswer := to.reaches6(client) || client.IsLoopback() && to.ula.IsValid() // that one appears as the gateway
	if !client.Unmap().Is6() || !canAnswer {
		return to.addr
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if began := time.Now(); began.After(s.expires) {
		// A TCP server on IPv4 alone resets the connection. ICMP is no such signal for UDP: the kernel limits its rate.
		s.possible = hasAddr6(pid, to.own6)
		if s.possible && s.port.Protocol == directory.UDP {
			s.possible = bindsUDP6(pid, netip.AddrPortFrom(to.own6, s.port.Target))
		}
		s.expires = time.Now().Add(min(rereadFactor*time.Since(began), time.Second))
	}
	if s.possible {
		return to.ula
	}
	return to.addr
}

// noteStandIn warns when a server of the task first sees a stand-in, as the source of conn.
func (t *Task) noteStandIn(conn net.Conn, target uint16) {
	if t.standInPort.Load() != 0 {
		return
	}
	from, _ := netip.ParseAddrPort(conn.LocalAddr().String()) // both kinds of address have this form
	if ip6.IsStandIn(from.Addr()) && t.standInPort.CompareAndSwap(0, uint32(target)) {
		w := t.standInWarnings()[0]
		t.runner.log.Warn("a server sees stand-in addresses for IPv6 clients", "task", t.Name(), "cause", w.Cause, "remedy", w.Remedy)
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
			"which Python, Symfony and others count as private: if it trusts private clients, it trusts these strangers", port, t.Name()),
		Remedy: remedy + ", or publish the port on an IPv4 address only",
	}}
}

// hasAddr6 reports whether the network namespace of a process has an IPv6 address. A task loses its ULA by the
// sysctl disable_ipv6, and would then not answer at all.
func hasAddr6(pid int, a netip.Addr) bool {
	list, _ := os.ReadFile(fmt.Sprintf("/proc/%d/net/if_inet6", pid)) // the task may have ended
	return bytes.Contains(list, hex.AppendEncode(nil, a.AsSlice()))
}

// bindsUDP6 reports whether a UDP socket in the network namespace of a process receives at an IPv6 address.
func bindsUDP6(pid int, at netip.AddrPort) bool {
	fs, err := procfs.NewFS(fmt.Sprint("/proc/", pid))
	if err != nil {
		return false
	}
	sockets, _ := fs.NetUDP6() // the task may have ended
	for _, s := range sockets {
		local := addrPortOf(s.LocalAddr, s.LocalPort)
		if local == at || local == netip.AddrPortFrom(netip.IPv6Unspecified(), at.Port()) {
			return true
		}
	}
	return false
}
