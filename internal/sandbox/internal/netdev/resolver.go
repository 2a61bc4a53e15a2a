package netdev

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/host/dnat"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
)

// ResolverAddr is the address of a sandbox's resolver, as in Docker.
var ResolverAddr = netip.MustParseAddrPort("127.0.0.11:53")

// resolverPort is the port of a resolver's sockets. DNAT leads from port 53 to it, so that programs can listen on
// port 53 of all their addresses. It lies above the ephemeral ports.
const resolverPort = 65053

// redirectPriority puts that DNAT before the rules of other programs.
const redirectPriority = -105

// ResolverSocket returns where the sockets of a resolver with an address are, if the kernel offers NAT.
func ResolverSocket(addr netip.Addr) netip.AddrPort { return netip.AddrPortFrom(addr, resolverPort) }

// A Resolver has the sockets that answer at ResolverAddr inside a sandbox. net.FilePacketConn and
// net.FileListener duplicate them; the shim keeps the sockets open for the next node.
type Resolver struct {
	UDP, TCP *os.File
	// Servers are the name servers that the programs in the namespace would use without
	// ovnd, in order. They can be reached only from there, through the unconnected UDP
	// socket Inside. Both are nil in ovnd's own sandboxes.
	Servers []netip.Addr
	Inside  *os.File
}

// Close closes all sockets.
func (r *Resolver) Close() error {
	err := errors.Join(r.UDP.Close(), r.TCP.Close())
	if r.Inside != nil {
		err = errors.Join(err, r.Inside.Close())
	}
	return err
}

// OpenResolver opens a UDP and a TCP socket that answer at ResolverAddr in a sandbox's new network namespace.
// Without NAT they have port 53 itself, and "ovnd doctor" says so.
func OpenResolver() ([]*os.File, error) {
	at := ResolverAddr
	if r := redirection(at.Addr()); r.Install() == nil {
		at = r.To
	}
	files, err := OpenResolverAt(at)
	if err != nil {
		return nil, fmt.Errorf("open the resolver's socket: %w", err)
	}
	return files, nil
}

// AllowFirewalls prepares a namespace of OpenResolver for the firewall rules of the sandbox with an ID. It turns connection
// tracking on for all interfaces. And it repeats the resolver's redirection in a table that survives "nft flush ruleset",
// until the result is closed. That is nil if the namespace has no redirection, or the kernel no such tables.
func AllowFirewalls(id string) *os.File {
	r := redirection(ResolverAddr.Addr())
	if !r.TrackAll() {
		return nil
	}
	r.Table = "ovnd-" + id[:12]
	table, _ := r.Hold() // the first table works without it
	return table
}

// OpenSharedResolver is like OpenResolver for any loopback address, in a namespace that is not ovnd's. at is where
// the sockets are. A third file, if there is one, keeps the redirection until it is closed.
func OpenSharedResolver(addr netip.Addr) (at netip.AddrPort, files []*os.File, err error) {
	r := redirection(addr)
	if files, err = OpenResolverAt(r.To); err == nil {
		if rules, err := r.Hold(); err == nil {
			return r.To, append(files, rules), nil
		}
		sys.CloseFiles(files)
	}
	files, err = OpenResolverAt(r.From[0])
	return r.From[0], files, err
}

func redirection(addr netip.Addr) *dnat.Redirection {
	return &dnat.Redirection{
		Table: "ovnd-" + addr.String(), Priority: redirectPriority,
		From: []netip.AddrPort{netip.AddrPortFrom(addr, ResolverAddr.Port())}, To: ResolverSocket(addr),
	}
}

// OpenResolverAt opens a UDP and a TCP socket on at. The caller closes them.
func OpenResolverAt(at netip.AddrPort) (files []*os.File, err error) {
	var lc net.ListenConfig
	udp, err := lc.ListenPacket(context.Background(), "udp4", at.String())
	if err != nil {
		return nil, err
	}
	defer func() { _ = udp.Close() }()
	tcp, err := lc.Listen(context.Background(), "tcp4", at.String())
	if err != nil {
		return nil, err
	}
	defer func() { _ = tcp.Close() }()
	for _, c := range []any{udp, tcp} {
		f, err := c.(interface{ File() (*os.File, error) }).File()
		if err != nil {
			sys.CloseFiles(files)
			return nil, err
		}
		files = append(files, f)
	}
	return files, nil
}

// CheckResolver returns an error unless the sockets are a UDP and a TCP socket.
func CheckResolver(r *Resolver) error {
	for _, s := range []struct {
		f    *os.File
		want int
	}{{r.UDP, unix.SOCK_DGRAM}, {r.TCP, unix.SOCK_STREAM}, {r.Inside, unix.SOCK_DGRAM}} {
		if s.f == nil {
			continue
		}
		raw, err := s.f.SyscallConn()
		if err != nil {
			return fmt.Errorf("resolver: %w", err)
		}
		var kind, domain int
		cerr := raw.Control(func(fd uintptr) {
			kind, err = unix.GetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_TYPE)
			if err == nil {
				domain, err = unix.GetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_DOMAIN)
			}
		})
		if err := errors.Join(cerr, err); err != nil {
			return fmt.Errorf("resolver: descriptor is not a socket: %w", err)
		}
		if kind != s.want || domain != unix.AF_INET {
			return fmt.Errorf("resolver: socket is of family %d and type %d, not %d and %d", domain, kind, unix.AF_INET, s.want)
		}
	}
	return nil
}
