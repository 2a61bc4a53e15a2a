package workload

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane/lan"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
	"github.com/ovnd/ovnd/internal/policy/allowlist"
	"github.com/ovnd/ovnd/internal/proc/proctree"
	"github.com/ovnd/ovnd/internal/sandbox"
)

// firstEphemeral is the lowest port that Linux gives to a client by default.
const firstEphemeral = 32768

// A namespace is a task's network namespace as the switch sees it: its sockets, its flows and its allowed hosts. It
// takes no lock of the task, and implements fault.Sandbox.
type namespace struct {
	info  *taskInfo
	flows *flowlog.Owner // of the task's ports, for the flow log
	guard *allowlist.Guard
	host  *lan.Host

	member   atomic.Int32 // see pid
	hasOwn6  procCache[bool]
	udpAddrs procCache[map[uint16][]netip.Addr] // of the UDP servers, by port
}

// newNamespace returns a namespace whose guard has no list yet. hosts are the names that --add-host gives the task.
func newNamespace(info *taskInfo, hosts []sandbox.HostEntry, log *flowlog.Log, lookupFile string, dropped *dropWarnings) *namespace {
	flows := &flowlog.Owner{Identity: info.identity, Probes: new(flowlog.Probes)}
	guard := allowlist.NewGuard(allowlist.Config{
		Owner: flows, Log: log, File: lookupFile,
		Warn: func(err error) { info.warn("keep its DNS answers for the node's next start", err) },
	})
	for _, h := range hosts { // the task finds these without a question
		for _, name := range h.Names {
			flows.Lookups.Add(strings.ToLower(name), h.Addr)
		}
	}
	return &namespace{info: info, flows: flows, guard: guard, host: &lan.Host{Warn: func(d *lan.Drops) { dropped.add(info, d) }}}
}

// pid returns a process in the namespace, or 0 before the init has connected.
func (ns *namespace) pid() int { return int(ns.member.Load()) }

// connectionsForRules returns the open connections, which new rules may have to end.
func (ns *namespace) connectionsForRules() []firewall.Flow {
	flows, err := connectionsOf(ns.pid(), notIn(unix.BPF_TCP_TIME_WAIT))
	if !ns.info.hasEnded() {
		ns.info.warn("list its connections: new rules may leave them open", err)
	}
	return flows
}

// probeableConnections returns the connections that a probe does not harm: a handshake would answer with a reset.
func (ns *namespace) probeableConnections() []flowtrack.Flow {
	flows, _ := connectionsOf(ns.pid(), notIn(unix.BPF_TCP_TIME_WAIT, unix.BPF_TCP_SYN_SENT, unix.BPF_TCP_SYN_RECV)) // the task may have ended
	return flows
}

func notIn(states ...uint64) func(uint64) bool {
	return func(state uint64) bool { return !slices.Contains(states, state) }
}

// connectionsOf returns the TCP connections and the connected UDP sockets in the network namespace of a process.
// wanted selects them by their state.
func connectionsOf(pid int, wanted func(state uint64) bool) ([]firewall.Flow, error) {
	tcp, err := proctree.TCPSockets(proctree.Dir(pid))
	udp := proctree.UDPSockets(proctree.Dir(pid))
	return slices.Concat(flowsOf(encap.ProtocolTCP, tcp, wanted), flowsOf(encap.ProtocolUDP, udp, wanted)), err
}

// flowsOf returns the flows of a protocol's sockets. A flow is inbound if a listener has its port. Without a
// listener it is outbound, unless the program must have bound the port itself: then it may be a server that has
// closed its listener, and the opener is unknown.
func flowsOf(protocol uint8, sockets procfs.NetIPSocket, wanted func(state uint64) bool) (flows []firewall.Flow) {
	listening := make(map[uint64]bool)
	for _, s := range sockets {
		listening[s.LocalPort] = listening[s.LocalPort] || s.RemPort == 0
	}
	for _, s := range sockets {
		if s.RemPort == 0 || !wanted(s.St) {
			continue
		}
		f := firewall.Flow{Protocol: protocol, Local: addrPortOf(s.LocalAddr, s.LocalPort), Remote: addrPortOf(s.RemAddr, s.RemPort)}
		f.Inbound = listening[s.LocalPort]
		f.OpenerUnknown = !f.Inbound && s.LocalPort < firstEphemeral
		flows = append(flows, f)
	}
	return flows
}

func addrPortOf(ip net.IP, port uint64) netip.AddrPort {
	addr, _ := netip.AddrFromSlice(ip)
	return netip.AddrPortFrom(addr.Unmap(), uint16(port))
}

// rereadFactor keeps a flood of clients from making the node read /proc all the time: an answer is used this many
// times as long as it took to get, up to a second.
const rereadFactor = 20

// A procCache has an answer from /proc that all ports of a task share. It is safe for concurrent use.
type procCache[T any] struct {
	mu      sync.Mutex
	value   T
	expires time.Time
}

func (c *procCache[T]) get(read func() T) T {
	c.mu.Lock()
	defer c.mu.Unlock()
	if began := time.Now(); began.After(c.expires) {
		c.value = read()
		c.expires = time.Now().Add(min(rereadFactor*time.Since(began), time.Second))
	}
	return c.value
}

// missesUDP reports whether datagrams to an address of the task would miss its server, which has bound the port only
// at other addresses. Unlike TCP, no reset tells that.
func (ns *namespace) missesUDP(at netip.AddrPort) bool {
	bound := ns.boundUDP(at.Port())
	return len(bound) > 0 && !slices.ContainsFunc(bound, func(a netip.Addr) bool { return a.IsUnspecified() || a == at.Addr() })
}

// boundUDP returns the addresses at which the task has bound a UDP port.
func (ns *namespace) boundUDP(port uint16) []netip.Addr {
	return ns.udpAddrs.get(func() map[uint16][]netip.Addr {
		addrs := make(map[uint16][]netip.Addr)
		for _, s := range proctree.UDPSockets(proctree.Dir(ns.pid())) {
			if local := addrPortOf(s.LocalAddr, s.LocalPort); s.RemPort == 0 {
				addrs[local.Port()] = append(addrs[local.Port()], local.Addr())
			}
		}
		return addrs
	})[port]
}

// hasAddr6 reports whether the network namespace of a process has an IPv6 address. A task loses its ULA by the
// sysctl disable_ipv6, and would then not answer at all.
func hasAddr6(pid int, a netip.Addr) bool {
	list, _ := os.ReadFile(fmt.Sprintf("/proc/%d/net/if_inet6", pid)) // the task may have ended
	return bytes.Contains(list, hex.AppendEncode(nil, a.AsSlice()))
}
