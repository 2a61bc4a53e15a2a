package sessions

import (
	"context"
	"net"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/apiserver/apicore"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/netstack/proxy"
)

// OpenProxy implements [apicore.ProxyBackend].
func (h *Hub) OpenProxy(ctx context.Context, req types.ProxyRequest) (types.ProxySession, apicore.ProxySession, error) {
	networks, err := h.attached(ctx, req.Networks)
	if err != nil {
		return types.ProxySession{}, nil, err
	}
	s, err := h.serveProxy(networks, req.Listen, req.AllUsers, req.Upstream)
	if err != nil {
		return types.ProxySession{}, nil, err
	}
	return s.answer(), s, nil
}

// serveProxy starts a proxy. It closes networks when the proxy ends, or fails to start.
func (h *Hub) serveProxy(networks Networks, listen string, anybody bool, upstream *types.UpstreamProxy) (*Session, error) {
	ln, err := listenLocal(listen)
	if err != nil {
		networks.Close()
		return nil, err
	}
	own, warnings := chainingDialer{h.dialer(networks), upstream}, make(notices, maxNotices)
	own.endpoint.Warn = h.warnOnce(warnings)
	server := proxy.New(proxy.Config{
		Authenticate: h.Authenticate(own), Own: own, Anybody: anybody, Log: h.cfg.Log, Drops: h.cfg.Drops,
		PACKey: h.pacKey(),
		PAC: func(ctx context.Context) (proxy.PAC, error) {
			snaps, err := own.endpoint.Complete(ctx)
			return pacOf(snaps), err
		},
	})
	s := &Session{
		active: server.Active, networks: networks.Names, notices: warnings,
		state: types.ProxyState{Kind: "proxy", Listen: ln.Addr().String(), Networks: networks.Names()},
	}
	if at, ok := ln.Addr().(*net.TCPAddr); ok {
		s.env = h.Env(at.AddrPort(), ownUser)
		s.state.PAC = h.pacURL(at.AddrPort())
	}
	return h.start(s, func(ctx context.Context) error {
		defer networks.Close()
		return server.Serve(ctx, ln)
	}), nil
}

// pacOf returns the names and subnets of networks.
func pacOf(networks []*directory.Snapshot) (pac proxy.PAC) {
	for _, snap := range networks {
		pac.Domains = append(pac.Domains, snap.Name)
		for _, subnet := range snap.Subnets {
			pac.Subnets = append(pac.Subnets, subnet.Prefix)
		}
		for name := range snap.ServiceNames {
			pac.Names = append(pac.Names, name)
		}
		for _, ep := range snap.Endpoints.All() {
			if ep.Kind == directory.Task {
				pac.Names = append(pac.Names, ep.Name, ep.SlotName(), ep.ServiceName)
				pac.Names = append(pac.Names, ep.SlotAliases()...)
				pac.Names = append(pac.Names, ep.Aliases...)
				pac.Names = append(pac.Names, ep.TaskAliases...)
			}
		}
	}
	return pac
}
