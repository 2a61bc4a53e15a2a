package sidecar

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/apiserver/apicore"
	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/model/directory"
)

const (
	// firstTimeout limits the first attempts to open forwards, which delay the start.
	firstTimeout = 2 * time.Second
	// openTimeout limits a later attempt, and retryInterval is the time between two.
	openTimeout   = 20 * time.Second
	retryInterval = time.Second
)

// A Forwarder has the calls of a guest or a member that forwards need.
type Forwarder struct {
	Open     func(context.Context, types.ForwardRequest) (types.ProxySession, apicore.ProxySession, error)
	Services func(ctx context.Context, networks []string) ([]types.ReachableService, error)
	Log      *slog.Logger
}

// A forward is one request. It has a session for each port, or none while it is not open.
type forward struct {
	Forwarder
	req      types.ForwardRequest
	sessions []apicore.ProxySession
	told     string // the last error in the log
}

// OpenForwards opens the forwards of `up --forward`. A request without Listen gets the target's port on
// localhost, and never another one: the application counts on it. A Target without a port means all ports of that
// service. OpenForwards fails if a port is taken, and waits for networks and services that do not exist yet.
// The caller must call serve, which keeps the forwards open until its context ends.
func (f Forwarder) OpenForwards(ctx context.Context, reqs []types.ForwardRequest) (serve func(context.Context), err error) {
	ctx, cancel := context.WithTimeout(ctx, firstTimeout)
	defer cancel()
	all := make([]*forward, 0, len(reqs))
	for _, req := range reqs {
		one := &forward{Forwarder: f, req: req}
		all = append(all, one)
		if err := one.open(ctx); cerrdefs.IsInvalidArgument(err) {
			for _, opened := range all {
				opened.close()
			}
			return nil, fmt.Errorf("--forward %s: %s", req.Target, strings.ReplaceAll(err.Error(), "--network", "--forward-network"))
		}
	}
	return func(ctx context.Context) {
		var work sync.WaitGroup
		for _, one := range all {
			work.Go(func() { one.keepOpen(ctx) })
		}
		work.Wait()
	}, nil
}

// open opens all ports of f, or none.
func (f *forward) open(ctx context.Context) error {
	ports, err := f.ports(ctx)
	if err != nil {
		return err
	}
	for _, req := range ports {
		if req.Listen == "" {
			_, port, _ := net.SplitHostPort(req.Target) // Open reports an invalid target
			req.Listen = "localhost:" + port
		}
		answer, s, err := f.Open(ctx, req)
		if err != nil {
			f.close()
			return err
		}
		f.sessions = append(f.sessions, s)
		f.Log.Info("forward is open", "listen", answer.Listen, "target", req.Target, "outside", answer.Outside)
	}
	return nil
}

func (f *forward) ports(ctx context.Context) ([]types.ForwardRequest, error) {
	if !IsWholeService(f.req) {
		return []types.ForwardRequest{f.req}, nil
	}
	services, err := f.Services(ctx, f.req.Networks)
	if err != nil {
		return nil, err
	}
	i, err := FindService(services, f.req.Target)
	if err != nil {
		return nil, err
	}
	if i < 0 {
		return nil, fmt.Errorf("%s is not a service on the networks: to forward to a name that is not a service, give %[1]s:PORT", f.req.Target)
	}
	return DeclaredPorts(f.req, services[i])
}

// IsWholeService reports whether req names no port, and so means all ports of a service.
func IsWholeService(req types.ForwardRequest) bool { return !strings.Contains(req.Target, ":") }

// FindService returns the index of the service that a name means, or -1. It returns an error if a guest's name is missing
// on its own network, and exists on another.
func FindService(services []types.ReachableService, name string) (i int, err error) {
	for i, s := range services {
		if !HasName(s, name) {
			continue
		}
		home, isAway := s.Homes[strings.ToLower(name)]
		if !isAway {
			return i, nil
		}
		err = errors.New(directory.AwayFromHome(name, home, s.Network))
	}
	return -1, err
}

// HasName reports whether name is that of a service, or one of its aliases.
func HasName(s types.ReachableService, name string) bool {
	return slices.ContainsFunc(append([]string{s.Name}, s.Aliases...), func(own string) bool { return strings.EqualFold(own, name) })
}

// DeclaredPorts returns a request for each port of service s. req names s without a port.
func DeclaredPorts(req types.ForwardRequest, s types.ReachableService) (reqs []types.ForwardRequest, err error) {
	name := req.Target
	if len(s.Ports) == 0 {
		return nil, fmt.Errorf("service %s declares no ports: give %[1]s:PORT", name)
	}
	req.Networks = []string{s.Network}
	for _, declared := range s.Ports {
		port, protocol, _ := strings.Cut(declared, "/")
		req.Target, req.Protocol = net.JoinHostPort(name, port), protocol
		reqs = append(reqs, req)
	}
	return reqs, nil
}

func (f *forward) close() {
	for _, s := range f.sessions {
		s.Close()
	}
	f.sessions = nil
}

// keepOpen opens f again whenever it has ended, until ctx ends.
func (f *forward) keepOpen(ctx context.Context) {
	for {
		if f.sessions == nil {
			f.retry(ctx)
		}
		if f.sessions != nil {
			f.follow(ctx)
			f.close()
		}
		if !backoff.Sleep(ctx, retryInterval) {
			return
		}
	}
}

func (f *forward) retry(ctx context.Context) {
	attempt, cancel := context.WithTimeout(ctx, openTimeout)
	defer cancel()
	if err := f.open(attempt); err != nil && ctx.Err() == nil && err.Error() != f.told {
		f.told = err.Error()
		f.Log.Warn("a forward is not open: trying again", "target", f.req.Target, "error", err)
	}
}

// follow returns when ctx or one of the sessions has ended. It logs their warnings.
func (f *forward) follow(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var work sync.WaitGroup
	for _, s := range f.sessions {
		work.Go(func() {
			defer cancel()
			for {
				select {
				case text := <-s.Notices():
					if warning, ok := strings.CutPrefix(text, "warning: "); ok { // refusals are in the log already
						f.Log.Warn("a forward has a warning", "target", f.req.Target, "warning", warning)
					}
				case <-s.Done():
					return
				case <-ctx.Done():
					return
				}
			}
		})
	}
	work.Wait()
}
