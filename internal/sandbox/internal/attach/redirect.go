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

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/host/dnat"
	"github.com/ovnd/ovnd/internal/sandbox/internal/netdev"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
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
	first := markOf(netdev.ResolverAddr.Addr())
	r := dnat.Redirection{Table: "ovnd-" + id[:12], Priority: redirectPriority, To: to, FirstExempt: first[:], LastExempt: mark[:]}
	for _, server := range servers {
		r.From = append(r.From, netip.AddrPortFrom(server, netdev.ResolverAddr.Port()))
	}
	rules, err := r.Hold()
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
