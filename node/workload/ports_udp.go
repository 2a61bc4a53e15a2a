package workload

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/procfs"
)

var errBoundToOverlay = errors.New("the server does not listen on the address of the default route")

// A udpServer finds out whether datagrams through the gateway would miss a server of a task. Unlike TCP, no reset
// tells that. It is safe for concurrent use.
type udpServer struct {
	at netip.AddrPort // the task's address of its default route, and the server's port

	mu      sync.Mutex
	missed  bool
	expires time.Time
}

// isMissed reports whether the port is bound only at other addresses. pid is a process in the task's network namespace.
func (s *udpServer) isMissed(pid int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if began := time.Now(); began.After(s.expires) {
		bound := boundUDP(pid, s.at.Port())
		s.missed = len(bound) > 0 && !slices.ContainsFunc(bound, func(a netip.Addr) bool { return a.IsUnspecified() || a == s.at.Addr() })
		s.expires = time.Now().Add(min(rereadFactor*time.Since(began), time.Second))
	}
	return s.missed
}

// boundUDP returns the addresses at which a UDP port is bound in the network namespace of a process.
func boundUDP(pid int, port uint16) (addrs []netip.Addr) {
	fs, err := procfs.NewFS(fmt.Sprint("/proc/", pid))
	if err != nil {
		return nil
	}
	ipv4, _ := fs.NetUDP() // the task may have ended
	ipv6, _ := fs.NetUDP6()
	for _, s := range append(ipv4, ipv6...) {
		if local := addrPortOf(s.LocalAddr, s.LocalPort); local.Port() == port && s.RemPort == 0 {
			addrs = append(addrs, local.Addr().Unmap())
		}
	}
	return addrs
}

// udpServerAt returns the server at a port of a task that has a gateway.
func (l interfaceList) udpServerAt(port uint16) *udpServer {
	exit := l.exit()
	if exit == nil {
		exit = l.bridge()
	}
	return &udpServer{at: netip.AddrPortFrom(exit.addr(), port)}
}
