package lab

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// NAT configures a host as a router that translates IPv4 addresses, as in homes, offices and
// clouds. The comments give the meaning of zero values.
type NAT struct {
	WAN         string     // interface towards the internet
	RandomPorts bool       // a new source port for each destination, as in clouds; false: ports are kept
	TCPOnly     bool       // forward no UDP
	Forward     []uint16   // TCP and UDP ports that lead to Server
	Server      netip.Addr // required with Forward
}

// NAT makes the host a router between nat.WAN and its other interfaces. It masquerades packets that leave through nat.WAN,
// drops flows that begin outside, and forgets UDP flows after 30 s of silence. Further calls replace the configuration;
// existing flows continue.
func (h *Host) NAT(nat NAT) {
	h.tb.Helper()
	h.Sysctl("net.ipv4.ip_forward", "1")
	c, err := nftables.New(nftables.WithNetNSFd(int(h.ns.Fd())))
	h.must("nftables", err)
	table := c.AddTable(&nftables.Table{Name: "lab", Family: nftables.TableFamilyIPv4})
	c.DelTable(table)
	table = c.AddTable(table)
	chain := func(name string, kind nftables.ChainType, hook *nftables.ChainHook, priority *nftables.ChainPriority, rules ...[]expr.Any) {
		chain := c.AddChain(&nftables.Chain{Name: name, Table: table, Type: kind, Hooknum: hook, Priority: priority})
		for _, exprs := range rules {
			c.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: exprs})
		}
	}
	drop := &expr.Verdict{Kind: expr.VerdictDrop}
	fromWAN := append(through(expr.MetaKeyIIFNAME, nat.WAN), begun()...)
	forward := [][]expr.Any{append(slices.Clone(fromWAN), drop)}
	if nat.TCPOnly {
		forward = append(forward, append(protocol(unix.IPPROTO_UDP), drop))
	}
	ports := make([][]expr.Any, 0, 2*len(nat.Forward))
	for _, port := range nat.Forward {
		for _, transport := range []byte{unix.IPPROTO_TCP, unix.IPPROTO_UDP} {
			ports = append(ports, append(through(expr.MetaKeyIIFNAME, nat.WAN), forwardPort(transport, port, nat.Server)...))
		}
	}
	chain("ports", nftables.ChainTypeNAT, nftables.ChainHookPrerouting, nftables.ChainPriorityNATDest, ports...)
	chain("masquerade", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, nftables.ChainPriorityNATSource,
		append(through(expr.MetaKeyOIFNAME, nat.WAN), &expr.Masq{FullyRandom: nat.RandomPorts}))
	chain("forward", nftables.ChainTypeFilter, nftables.ChainHookForward, nftables.ChainPriorityFilter, forward...)
	chain("input", nftables.ChainTypeFilter, nftables.ChainHookInput, nftables.ChainPriorityFilter, append(fromWAN, drop))
	h.must("nftables", c.Flush())
	h.Sysctl("net.netfilter.nf_conntrack_udp_timeout", "30")
	h.Sysctl("net.netfilter.nf_conntrack_udp_timeout_stream", "30")
}

// ForgetFlows makes a router forget all flows, as a restart does.
func (h *Host) ForgetFlows() {
	h.tb.Helper()
	err := h.Do(func() error { return netlink.ConntrackTableFlush(netlink.ConntrackTable) })
	h.must("forget flows", err)
}

// through matches packets by the name of an interface.
func through(key expr.MetaKey, dev string) []expr.Any {
	name := make([]byte, unix.IFNAMSIZ)
	copy(name, dev)
	return []expr.Any{&expr.Meta{Key: key, Register: 1}, &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: name}}
}

// begun matches the first packets of flows, unless they are to a forwarded port.
func begun() []expr.Any {
	const dnat = 1 << 5 // IPS_DST_NAT
	bits := func(key expr.CtKey, mask uint32, op expr.CmpOp) []expr.Any {
		return []expr.Any{
			&expr.Ct{Key: key, Register: 1},
			&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 4, Mask: binary.NativeEndian.AppendUint32(nil, mask), Xor: make([]byte, 4)},
			&expr.Cmp{Op: op, Register: 1, Data: make([]byte, 4)},
		}
	}
	return append(bits(expr.CtKeySTATE, expr.CtStateBitNEW, expr.CmpOpNeq), bits(expr.CtKeySTATUS, dnat, expr.CmpOpEq)...)
}

// protocol matches packets by their transport protocol.
func protocol(number byte) []expr.Any {
	return []expr.Any{&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1}, &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{number}}}
}

// forwardPort sends packets to a port to the same port of another host.
func forwardPort(transport byte, port uint16, to netip.Addr) []expr.Any {
	return append(protocol(transport),
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: binary.BigEndian.AppendUint16(nil, port)},
		&expr.Immediate{Register: 1, Data: to.AsSlice()},
		&expr.NAT{Type: expr.NATTypeDestNAT, Family: unix.NFPROTO_IPV4, RegAddrMin: 1})
}
