package daemon

import (
	"context"
	"net/netip"
	"runtime"

	"github.com/ovnd/ovnd/discovery/resolver"
	"github.com/ovnd/ovnd/internal/tcp/serving"
)

// OpenDNS opens the name server of `up --dns`, which knows the names of all invited networks. Except on
// Windows it forwards other questions to the machine's servers. The caller must call serve, which closes
// the sockets when ctx ends.
func (b *Backend) OpenDNS(addr netip.AddrPort) (serve func(ctx context.Context) error, at netip.AddrPort, err error) {
	udp, tcp, err := serving.ListenDNS(addr)
	if err != nil {
		return nil, at, err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	cfg := resolver.Config{Store: b.Client().Store(), Log: b.log}
	if runtime.GOOS != "windows" {
		host := resolver.NewHostConf("/etc/resolv.conf", b.log)
		cfg.Upstreams, cfg.Search, cfg.Options = host.Upstreams, host.Search, host.Options
		cfg.Hosts = resolver.NewHostsFile("/etc/hosts", b.log)
	}
	names := resolver.New(cfg)
	b.dns = names
	return func(ctx context.Context) error { return names.Serve(ctx, resolver.Scope{All: true}, udp, tcp) }, serving.AddrPort(udp.LocalAddr()), nil
}
