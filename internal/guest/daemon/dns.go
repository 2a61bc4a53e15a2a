package daemon

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"runtime"

	"github.com/ovnd/ovnd/discovery/resolver"
	"github.com/ovnd/ovnd/internal/netutil/localsock"
)

// OpenDNS opens the name server of `up --dns`, which knows the names of all invited networks. Except on
// Windows it forwards other questions to the machine's servers. The caller must call serve, which closes
// the sockets when ctx ends.
func (b *Backend) OpenDNS(addr netip.AddrPort) (serve func(ctx context.Context) error, at netip.AddrPort, err error) {
	udp, err := net.ListenUDP(localsock.Family("udp", addr.String()), net.UDPAddrFromAddrPort(addr))
	if err != nil {
		return nil, at, fmt.Errorf("--dns %s: %w: choose another address or port", addr, err)
	}
	at = netip.AddrPortFrom(addr.Addr(), udp.LocalAddr().(*net.UDPAddr).AddrPort().Port())
	tcp, err := net.ListenTCP(localsock.Family("tcp", at.String()), net.TCPAddrFromAddrPort(at))
	if err != nil {
		return nil, at, errors.Join(fmt.Errorf("--dns %s: %w: choose another address or port", addr, err), udp.Close())
	}
	cfg := resolver.Config{Store: b.client.Store(), Log: b.log}
	if runtime.GOOS != "windows" {
		host := resolver.NewHostConf("/etc/resolv.conf", b.log)
		cfg.Upstreams, cfg.Search = host.Upstreams, host.Search
		cfg.Hosts = resolver.NewHostsFile("/etc/hosts", b.log)
	}
	names := resolver.New(cfg)
	return func(ctx context.Context) error { return names.Serve(ctx, resolver.Scope{All: true}, udp, tcp) }, at, nil
}
