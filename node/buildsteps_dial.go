package node

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"strconv"

	"github.com/ovnd/ovnd/internal/build"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/node/internal/workload"
)

// Dialer implements [build.Steps]. Its questions and connections start in a task that only waits, so they meet the same
// resolver, rules and list of allowed hosts as a step's.
func (s buildSteps) Dialer(ctx context.Context, on build.Network) (dial build.DialFunc, done func(), err error) {
	req := newRequest(model.Task{}, on, &workload.ContainerOptions{})
	t, err := s.start(ctx, req, nil)
	if err != nil {
		s.removeFiles(req)
		return nil, nil, err
	}
	resolver := net.DefaultResolver
	if !req.Container.NoNetwork {
		resolver = &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return t.DialInside(ctx, "tcp", sandbox.ResolverAddr)
		}}
	}
	dial = func(ctx context.Context, _, address string) (net.Conn, error) {
		return dialFrom(ctx, t, resolver, address)
	}
	return dial, func() { stop(t); s.removeFiles(req) }, nil
}

func dialFrom(ctx context.Context, t *workload.Task, resolver *net.Resolver, address string) (net.Conn, error) {
	host, portText, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	port, err := strconv.ParseUint(portText, 10, 16)
	if err != nil {
		return nil, err
	}
	if _, err := netip.ParseAddr(host); err != nil {
		host += "." // without the node's search domains
	}
	addrs, err := resolver.LookupNetIP(ctx, "ip", host)
	for _, addr := range addrs {
		conn, dialErr := t.DialInside(ctx, "tcp", netip.AddrPortFrom(addr.Unmap(), uint16(port)))
		if dialErr == nil {
			return conn, nil
		}
		err = errors.Join(err, dialErr)
	}
	return nil, err
}
