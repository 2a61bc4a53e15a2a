//go:build linux

// Package dnat redirects the TCP and UDP packets that programs send in this thread's network namespace, with
// nftables. That needs CAP_NET_ADMIN there, and a kernel with nf_tables and NAT.
package dnat

import (
	"encoding/binary"
	"errors"
	"net/netip"
	"os"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	mdnetlink "github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// A Redirection is a table of DNAT rules for IPv4.
type Redirection struct {
	Table    string
	Priority nftables.ChainPriority // lower values apply first; other programs' rules usually have -100
	From     []netip.AddrPort       // 0.0.0.0 stands for any address
	To       netip.AddrPort
	// Packets with a mark in this range are not redirected. Marks are compared byte by byte. nil: no packet is exempt.
	FirstExempt, LastExempt []byte
}

// Hold adds the table. The kernel removes the table when the returned file is closed, even if the process was killed.
func (r *Redirection) Hold() (socket *os.File, err error) {
	own := func(conn *mdnetlink.Conn) (err error) {
		err = createOwnTable(conn, r.Table)
		if err == nil {
			socket, err = socketOf(conn)
		}
		return err
	}
	c, err := nftables.New(nftables.AsLasting(), nftables.WithSockOptions(own))
	if err != nil {
		return nil, err
	}
	defer func() { _ = c.CloseLasting() }() // socket is a duplicate
	if err := r.addRules(c, r.table()); err != nil {
		_ = socket.Close()
		return nil, err
	}
	return socket, nil
}

// Install adds the table permanently, in a namespace that has no other rules. NAT turns on conntrack, which costs time and limits the
// number of connections. So Install exempts all interfaces except loopback from conntrack, if the kernel supports that.
func (r *Redirection) Install() error {
	c, err := nftables.New(nftables.AsLasting())
	if err != nil {
		return err
	}
	defer func() { go c.CloseLasting() }() //nolint:errcheck // it waits for a grace period of RCU, and writes nothing
	t := c.AddTable(r.table())
	if err := r.addRules(c, t); err != nil {
		return err
	}
	addNotrack(c, t, notrackIn, nftables.ChainHookPrerouting, expr.MetaKeyIIF)
	addNotrack(c, t, notrackOut, nftables.ChainHookOutput, expr.MetaKeyOIF)
	_ = c.Flush() // the redirection also works without the exemption
	return nil
}

// The chains that exempt packets from connection tracking.
const (
	notrackIn  = "in"
	notrackOut = "out"
)

// TrackAll removes the exemption of Install, which would break stateful rules and NAT of other programs. It reports
// whether the table exists.
func (r *Redirection) TrackAll() (installed bool) {
	c, err := nftables.New(nftables.AsLasting())
	if err != nil {
		return false
	}
	defer func() { go c.CloseLasting() }() //nolint:errcheck // as in Install
	if _, err := c.ListTableOfFamily(r.Table, nftables.TableFamilyIPv4); err != nil {
		return false
	}
	for _, name := range []string{notrackIn, notrackOut} {
		chain := &nftables.Chain{Name: name, Table: r.table()}
		c.FlushChain(chain)
		c.DelChain(chain)
	}
	_ = c.Flush() // it fails if there is no exemption
	return true
}

func (r *Redirection) table() *nftables.Table {
	return &nftables.Table{Name: r.Table, Family: nftables.TableFamilyIPv4}
}

func (r *Redirection) addRules(c *nftables.Conn, t *nftables.Table) error {
	chain := c.AddChain(&nftables.Chain{
		Name: "names", Table: t, Type: nftables.ChainTypeNAT, Hooknum: nftables.ChainHookOutput, Priority: &r.Priority,
	})
	if r.FirstExempt != nil {
		c.AddRule(&nftables.Rule{Table: t, Chain: chain, Exprs: []expr.Any{
			&expr.Meta{Key: expr.MetaKeyMARK, Register: 1},
			&expr.Cmp{Op: expr.CmpOpGte, Register: 1, Data: r.FirstExempt},
			&expr.Cmp{Op: expr.CmpOpLte, Register: 1, Data: r.LastExempt},
			&expr.Verdict{Kind: expr.VerdictAccept},
		}})
	}
	for _, from := range r.From {
		for _, protocol := range []byte{unix.IPPROTO_UDP, unix.IPPROTO_TCP} {
			c.AddRule(&nftables.Rule{Table: t, Chain: chain, Exprs: rule(protocol, from, r.To)})
		}
	}
	return c.Flush()
}

// addNotrack adds a chain with `iif != lo notrack`, or the same for oif. It precedes reassembly, so fragments
// pass as they are.
func addNotrack(c *nftables.Conn, t *nftables.Table, name string, hook *nftables.ChainHook, device expr.MetaKey) {
	const loopbackIndex = 1
	priority := *nftables.ChainPriorityConntrackDefrag - 1
	chain := c.AddChain(&nftables.Chain{Name: name, Table: t, Type: nftables.ChainTypeFilter, Hooknum: hook, Priority: &priority})
	c.AddRule(&nftables.Rule{Table: t, Chain: chain, Exprs: []expr.Any{
		&expr.Meta{Key: device, Register: 1},
		&expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: binary.NativeEndian.AppendUint32(nil, loopbackIndex)},
		&expr.Notrack{},
	}})
}

// rule returns `ip daddr FROM udp dport PORT dnat to TO`.
func rule(protocol byte, from, to netip.AddrPort) []expr.Any {
	const register, second = 1, 2
	is := func(data []byte) expr.Any { return &expr.Cmp{Op: expr.CmpOpEq, Register: register, Data: data} }
	match := make([]expr.Any, 0, 16)
	if !from.Addr().IsUnspecified() {
		match = append(match,
			&expr.Payload{DestRegister: register, Base: expr.PayloadBaseNetworkHeader, Offset: 16, Len: 4},
			is(from.Addr().AsSlice()))
	}
	return append(match,
		&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: register},
		is([]byte{protocol}),
		&expr.Payload{DestRegister: register, Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2},
		is(binary.BigEndian.AppendUint16(nil, from.Port())),
		&expr.Immediate{Register: register, Data: to.Addr().AsSlice()},
		&expr.Immediate{Register: second, Data: binary.BigEndian.AppendUint16(nil, to.Port())},
		&expr.NAT{Type: expr.NATTypeDestNAT, Family: unix.NFPROTO_IPV4, RegAddrMin: register, RegProtoMin: second},
	)
}

// createOwnTable creates a table that the kernel removes with the socket. Package
// nftables has no function for that.
func createOwnTable(conn *mdnetlink.Conn, name string) error {
	const ownedBySocket = 2 // NFT_TABLE_F_OWNER
	attributes := mdnetlink.NewAttributeEncoder()
	attributes.ByteOrder = binary.BigEndian
	attributes.String(unix.NFTA_TABLE_NAME, name)
	attributes.Uint32(unix.NFTA_TABLE_FLAGS, ownedBySocket)
	data, err := attributes.Encode()
	if err != nil {
		return err
	}
	// struct nfgenmsg: family, version and resource. At the start and end of a batch
	// the resource is the subsystem.
	batch := []byte{unix.AF_UNSPEC, unix.NFNETLINK_V0, 0, unix.NFNL_SUBSYS_NFTABLES}
	message := func(kind int, flags mdnetlink.HeaderFlags, data []byte) mdnetlink.Message {
		return mdnetlink.Message{Header: mdnetlink.Header{Type: mdnetlink.HeaderType(kind), Flags: mdnetlink.Request | flags}, Data: data}
	}
	_, err = conn.SendMessages([]mdnetlink.Message{
		message(unix.NFNL_MSG_BATCH_BEGIN, 0, batch),
		message(unix.NFNL_SUBSYS_NFTABLES<<8|unix.NFT_MSG_NEWTABLE, mdnetlink.Create|mdnetlink.Acknowledge,
			append([]byte{unix.NFPROTO_IPV4, unix.NFNETLINK_V0, 0, 0}, data...)),
		message(unix.NFNL_MSG_BATCH_END, 0, batch),
	})
	if err == nil {
		_, err = conn.Receive() // the acknowledgment, or an error
	}
	return err
}

func socketOf(conn *mdnetlink.Conn) (*os.File, error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return nil, err
	}
	var fd int
	cerr := raw.Control(func(old uintptr) { fd, err = unix.FcntlInt(old, unix.F_DUPFD_CLOEXEC, 0) })
	if err := errors.Join(cerr, err); err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), "nftables"), nil
}
