package attach

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"syscall"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	mdnetlink "github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/sandbox/internal/netdev"
	"github.com/ovnd/ovnd/sandbox/internal/protocol"
	"github.com/ovnd/ovnd/sandbox/internal/sys"
)

// redirectPriority is lower than that of DNAT rules, such as Docker's for its resolver,
// so that it applies first.
const redirectPriority = -110

// redirectNames redirects DNS queries in this network namespace to the resolver at to:
// those for servers, or all if servers is nil. If ask is set, the first of the returned
// files is a socket with which the resolver can reach the original servers. The last
// file keeps the redirection: the kernel removes it when the file is closed, also
// because its process was killed.
//
// No file in the container changes. There may be several redirections. The kernel tries
// the newest first; it does not redirect queries of that redirection's resolver or of
// earlier ones. So the resolvers form a chain that ends at the container's own name
// servers.
func redirectNames(id string, servers []netip.Addr, to netip.AddrPort, ask bool) (files []*os.File, err error) {
	if servers == nil {
		servers = []netip.Addr{netip.IPv4Unspecified()}
	}
	servers = slices.DeleteFunc(slices.Clone(servers), func(a netip.Addr) bool { return !a.Is4() })
	if len(servers) == 0 {
		return nil, errors.New("the container has only IPv6 name servers, whose queries cannot be redirected to ovnd's resolver")
	}
	mark := markOf(to.Addr())
	if ask {
		socket, err := markedSocket(mark)
		if err != nil {
			return nil, fmt.Errorf("open a socket for the container's name servers: %w", err)
		}
		files = append(files, socket)
	}
	rules, err := addRedirection("ovnd-"+id[:12], mark, servers, to)
	if err != nil {
		sys.CloseFiles(files)
		return nil, fmt.Errorf("redirect DNS queries to ovnd's resolver: %w: the kernel needs nf_tables with NAT", err)
	}
	return append(files, rules), nil
}

// A mark identifies the packets of a resolver. The first byte differs for each resolver
// of a container and grows with each one. The others distinguish it from marks of
// firewalls.
type mark [4]byte

func markOf(resolver netip.Addr) mark { return mark{resolver.As4()[3], 'o', 'v', 'n'} }

func markedSocket(m mark) (*os.File, error) {
	lc := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error {
		var err error
		return errors.Join(c.Control(func(fd uintptr) {
			err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_MARK, int(binary.NativeEndian.Uint32(m[:])))
		}), err)
	}}
	conn, err := lc.ListenPacket(context.Background(), "udp4", ":0")
	if err != nil {
		return nil, err
	}
	defer func() { _ = conn.Close() }()
	return conn.(*net.UDPConn).File()
}

// addRedirection creates a table of rules that exists as long as the returned socket.
func addRedirection(table string, m mark, servers []netip.Addr, to netip.AddrPort) (socket *os.File, err error) {
	own := func(conn *mdnetlink.Conn) (err error) {
		err = createOwnTable(conn, table)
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
	t := &nftables.Table{Name: table, Family: nftables.TableFamilyIPv4}
	priority := nftables.ChainPriority(redirectPriority)
	chain := c.AddChain(&nftables.Chain{
		Name: "names", Table: t, Type: nftables.ChainTypeNAT, Hooknum: nftables.ChainHookOutput, Priority: &priority,
	})
	c.AddRule(&nftables.Rule{Table: t, Chain: chain, Exprs: passResolvers(m)})
	for _, server := range servers {
		for _, protocol := range []byte{unix.IPPROTO_UDP, unix.IPPROTO_TCP} {
			c.AddRule(&nftables.Rule{Table: t, Chain: chain, Exprs: redirection(server, protocol, to)})
		}
	}
	if err := c.Flush(); err != nil {
		_ = socket.Close()
		return nil, err
	}
	return socket, nil
}

// passResolvers accepts packets with marks up to m.
func passResolvers(m mark) []expr.Any {
	first := markOf(netdev.ResolverAddr.Addr())
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyMARK, Register: 1},
		&expr.Cmp{Op: expr.CmpOpGte, Register: 1, Data: first[:]}, // compares bytes from the first on
		&expr.Cmp{Op: expr.CmpOpLte, Register: 1, Data: m[:]},
		&expr.Verdict{Kind: expr.VerdictAccept},
	}
}

// redirection returns the rule `ip daddr SERVER udp dport 53 dnat to TO`. It applies to
// any server if server is 0.0.0.0.
func redirection(server netip.Addr, protocol byte, to netip.AddrPort) []expr.Any {
	const register, second = 1, 2
	is := func(data []byte) expr.Any { return &expr.Cmp{Op: expr.CmpOpEq, Register: register, Data: data} }
	match := make([]expr.Any, 0, 16)
	if !server.IsUnspecified() {
		match = append(match,
			&expr.Payload{DestRegister: register, Base: expr.PayloadBaseNetworkHeader, Offset: 16, Len: 4},
			is(server.AsSlice()))
	}
	return append(match,
		&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: register},
		is([]byte{protocol}),
		&expr.Payload{DestRegister: register, Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2},
		is(binary.BigEndian.AppendUint16(nil, netdev.ResolverAddr.Port())),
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
	cerr := raw.Control(func(old uintptr) { fd, err = unix.FcntlInt(old, unix.F_DUPFD_CLOEXEC, protocol.FirstFreeFD) })
	if err := errors.Join(cerr, err); err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), "nftables"), nil
}
