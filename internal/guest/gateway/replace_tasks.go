package gateway

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"
	"syscall"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/tcp/eyeballs"
)

// This file has the connections that still reach the tasks of a replaced service.

// orTasks returns the dial for the clients of one proxy: to the program, and to the service's tasks if
// the program refuses the port. It uses the tasks' addresses on the client's own network.
func (p *proxy) orTasks(program Dial, store *directory.Store) Dial {
	return func(ctx context.Context, network string, port uint16) (net.Conn, error) {
		conn, err := program(ctx, network, port)
		if !errors.Is(err, syscall.ECONNREFUSED) {
			return conn, err
		}
		tasks := replacedTasks(store.Load(p.network.ID), p.record.ServiceID)
		if len(tasks) == 0 {
			return nil, err
		}
		first := int(p.turn.Add(1) % uint64(len(tasks)))
		return eyeballs.FirstOfMany(ctx, eyeballs.HeadStart, slices.Concat(tasks[first:], tasks[:first]), func(ctx context.Context, task *directory.Endpoint) (net.Conn, error) {
			return p.stack.Load().DialContext(ctx, network, netip.AddrPortFrom(task.Addr, port))
		})
	}
}

// replacedTasks returns the tasks that would get a service's new connections without a replacement.
func replacedTasks(snap *directory.Snapshot, serviceID string) []*directory.Endpoint {
	if snap == nil || snap.Services.At(serviceID) == nil {
		return nil
	}
	s := snap.Services.At(serviceID)
	return slices.DeleteFunc(slices.Concat(s.Backends, s.Draining), func(ep *directory.Endpoint) bool { return ep.Replaces || ep.Disabled })
}

// caveats says which connections pass the program by, or returns "".
func (r *Replacement) caveats() string {
	if r.by.Instance {
		return instanceCaveats(&r.service)
	}
	var texts []string
	if slices.ContainsFunc(r.proxies, func(p *proxy) bool {
		return hasDockerNodes(r.g.cfg.Store.Load(p.network.ID), r.g.cfg.Networks.Switch().VTEP())
	}) {
		texts = append(texts, "Docker's nodes share their connections between this program and the tasks")
	}
	if len(r.service.HostPorts) > 0 {
		texts = append(texts, "ports that are published in host mode still lead to the tasks")
	}
	if slices.ContainsFunc(r.proxies, func(p *proxy) bool { return !p.record.VIP.IsValid() }) {
		texts = append(texts, "the service has endpoint mode dnsrr, so clients that keep the tasks' addresses, as nginx does, still reach the tasks: reload them now and afterwards")
	}
	if model.TraefikUsesTasks(r.service.Labels) {
		texts = append(texts, "Traefik takes the tasks' addresses from the API and still reaches the tasks: add the service label traefik.swarm.lbswarm=true (Traefik 2: traefik.docker.lbswarm=true)")
	}
	return strings.Join(texts, "; ")
}

// hasDockerNodes reports whether a node on a network has no identity, and so ignores [directory.Endpoint.Replaces].
func hasDockerNodes(snap *directory.Snapshot, self netip.Addr) bool {
	if snap == nil {
		return false
	}
	able := map[netip.Addr]bool{self: true}
	for _, id := range snap.Identities {
		able[id.VTEP] = true
	}
	for vtep := range snap.Peers {
		if !able[vtep] {
			return true
		}
	}
	return false
}
