package workload

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/diagnose"
	"github.com/ovnd/ovnd/internal/guest/endpoint"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy/allowlist"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/internal/tcp/listeners"
	"github.com/ovnd/ovnd/internal/tcp/serving"
	"github.com/ovnd/ovnd/node/internal/overlay"
)

var (
	errForeign = errors.New("it is a container of another engine, whose sockets ovnd cannot use")
	errOldShim = errors.New("an earlier version of ovnd has started it, and its init cannot open such a socket: restart it")
)

// An ExplainFunc names the rule that refuses flows from an address, or returns "". protocol is the number in the IP header.
type ExplainFunc func(ctx context.Context, networkID string, protocol uint8, from netip.Addr, to netip.AddrPort) string

// ProbeSource returns the task as the source of a check. Its connections start where those of the task's programs
// do: at a socket in its sandbox, or at its network stacks if it has no TUN device.
func (t *Task) ProbeSource(explain ExplainFunc) (*diagnose.Prober, error) {
	t = t.networkOwner()
	announce := func(_ context.Context, protocol uint8, to netip.AddrPort) { t.ns.flows.Probes.Expect(protocol, to) }
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case t.net.foreign:
		return nil, errForeign
	case t.net.lacksTUN():
		return &diagnose.Prober{Endpoint: t.runner.cfg.Proxies.TaskEndpoint(t.dialHosts), Announce: announce}, nil
	}
	scope, box := t.net.resolverScope(), t.net.sandbox()
	networks := sandboxNetworks{store: t.runner.cfg.Overlay.Store}
	for _, in := range t.net.interfaces.own() {
		if slices.Contains(scope.Networks, in.NetworkID) {
			networks.hosts = append(networks.hosts, sandboxHost{t, in.NetworkID, in.addr(), explain})
		}
	}
	check := hostCheck{t, t.ns.guard.NewCheck()}
	inside := &diagnose.Sandbox{
		Hosts: hostsFile(box.HostEntries()), Lookup: check.lookUp, Dial: t.dialForProbe,
		Internal: scope.Internal && !box.HostNetwork, Unlisted: check.unlisted, Done: check.End,
	}
	if !box.Resolver {
		inside.Lookup = func(ctx context.Context, name string) ([]netip.Addr, error) {
			return net.DefaultResolver.LookupNetIP(ctx, "ip", name)
		}
	}
	return &diagnose.Prober{Endpoint: &endpoint.Endpoint{Networks: networks, Names: t.runner.cfg.Overlay.Names}, Sandbox: inside, Announce: announce}, nil
}

// networkOwner returns the task whose network namespace t has joined, or else t.
func (t *Task) networkOwner() *Task {
	t.mu.Lock()
	pid := t.net.box.JoinNetwork
	t.mu.Unlock()
	for _, other := range t.runner.all() {
		if pid != 0 && other.InitPID() == pid {
			return other
		}
	}
	return t
}

func hostsFile(entries []sandbox.HostEntry) func(name string) []netip.Addr {
	return func(name string) (addrs []netip.Addr) {
		if strings.EqualFold(name, "localhost") {
			return slices.Clone(listeners.Localhost)
		}
		for _, e := range entries {
			if slices.ContainsFunc(e.Names, func(n string) bool { return strings.EqualFold(n, name) }) {
				addrs = append(addrs, e.Addr)
			}
		}
		return addrs
	}
}

// dialForProbe is DialInside with errors that tell a missing socket from a failed connection.
func (t *Task) dialForProbe(ctx context.Context, network string, to netip.AddrPort) (net.Conn, error) {
	c, err := t.DialInside(ctx, network, to)
	switch {
	case errors.Is(err, sandbox.ErrOldShim):
		return nil, diagnose.SourceError{Err: errOldShim}
	case errors.Is(err, sandbox.ErrNoSocket), errors.Is(err, sandbox.ErrDetached):
		return nil, diagnose.SourceError{Err: err}
	}
	return c, err
}

// A hostCheck is the part of a check that the task's guard takes part in.
type hostCheck struct {
	task *Task
	*allowlist.Check
}

// unlisted implements [diagnose.Sandbox.Unlisted].
func (h hostCheck) unlisted(req types.CheckRequest, addrs []netip.Addr) *diagnose.Unlisted {
	if slices.ContainsFunc(addrs, netip.Addr.IsLoopback) {
		return nil
	}
	unmapped := make([]netip.Addr, len(addrs))
	for i, addr := range addrs {
		unmapped[i] = addr.Unmap()
	}
	lacking := h.Lacking(directory.CanonicalName(req.Host), diagnose.ProtocolOf(req.Protocol), req.Port, unmapped)
	if len(lacking) == 0 {
		return nil
	}
	return &diagnose.Unlisted{Egress: h.task.ns.guard.Egress(), Lacking: lacking}
}

// lookUp asks the task's resolver for a name, and then for the name in each of the task's search domains.
func (h hostCheck) lookUp(ctx context.Context, name string) (addrs []netip.Addr, err error) {
	t := h.task
	r := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
		c, err := t.dialForProbe(ctx, "tcp", sandbox.ResolverAddr) // older shims have no UDP sockets
		if err == nil {
			h.AsksFrom(serving.AddrPort(c.LocalAddr()).Port())
		}
		return c, err
	}}
	c, err := r.Dial(ctx, "", "") // a lookup would hide the kind of the error
	if err != nil {
		return nil, err
	}
	_ = c.Close()
	for _, domain := range append([]string{""}, t.resolvConf(t.runner.cfg.Overlay).Search...) {
		addrs, err = r.LookupNetIP(ctx, "ip", strings.Trim(strings.TrimSuffix(name, ".")+"."+domain, ".")+".")
		if err == nil || strings.HasSuffix(name, ".") {
			break
		}
	}
	return addrs, err
}

// sandboxNetworks are the networks on which a sandbox looks names up. They implement [endpoint.Networks].
type sandboxNetworks struct {
	store *directory.Store
	hosts []sandboxHost
}

func (n sandboxNetworks) Snapshots(context.Context) ([]*directory.Snapshot, error) {
	snaps := make([]*directory.Snapshot, len(n.hosts))
	for i, h := range n.hosts {
		if snaps[i] = n.store.Load(h.networkID); snaps[i] == nil {
			return nil, overlay.ErrNotConnected
		}
	}
	return snaps, nil
}

func (sandboxNetworks) IsDefault() bool { return false }

func (n sandboxNetworks) Host(_ context.Context, networkID string) (endpoint.Host, error) {
	for _, h := range n.hosts {
		if h.networkID == networkID {
			return h, nil
		}
	}
	return nil, overlay.ErrNotConnected
}

// A sandboxHost is an interface of a sandbox. It implements [endpoint.Host].
type sandboxHost struct {
	task      *Task
	networkID string
	addr      netip.Addr
	explain   ExplainFunc
}

func (h sandboxHost) Addr() netip.Addr { return h.addr }

func (h sandboxHost) DialContext(ctx context.Context, network string, to netip.AddrPort) (net.Conn, error) {
	return h.task.dialForProbe(ctx, network, to)
}

func (sandboxHost) Ping(context.Context, netip.Addr, int) (time.Duration, error) {
	return 0, errors.ErrUnsupported
}

func (h sandboxHost) Explain(ctx context.Context, protocol uint8, to netip.AddrPort) string {
	return h.explain(ctx, h.networkID, protocol, h.addr, to)
}

// OpenPorts returns the sockets on which the task listens. Those of a task without TUN have the ports by which
// its networks reach them.
func (t *Task) OpenPorts() (diagnose.Ports, error) {
	t.mu.Lock()
	foreign, session, local, withoutTUN := t.net.foreign, t.proc.session, t.net.local, t.net.lacksTUN()
	t.mu.Unlock()
	switch {
	case foreign:
		return diagnose.Ports{}, errForeign
	case session == nil:
		return diagnose.Ports{}, sandbox.ErrDetached
	}
	sockets, err := session.Listeners()
	if withoutTUN {
		sockets = local.open(sockets)
	}
	return diagnose.Ports{Sockets: sockets, WithoutTUN: withoutTUN, Sidecar: t.isSidecar()}, err
}

// open returns a socket for each of the task's ports that leads to one of the machine's sockets.
func (l localPorts) open(machine []listeners.Socket) (sockets []listeners.Socket) {
	for _, p := range l {
		protocol := p.Protocol.String()
		if slices.Contains(listeners.OwnAddrs(listeners.At(machine, protocol, p.Local)), listeners.Localhost[0]) {
			sockets = append(sockets, listeners.Socket{Protocol: protocol, Addr: netip.AddrPortFrom(netip.IPv6Unspecified(), p.Target)})
		}
	}
	return sockets
}

// Listeners returns the sockets on which the task's processes listen; none before its init has connected.
func (t *Task) Listeners() ([]listeners.Socket, error) {
	if session := t.initSession(); session != nil {
		return session.Listeners()
	}
	return nil, nil
}

// DialInside connects to an address as a process of the task would.
func (t *Task) DialInside(ctx context.Context, network string, to netip.AddrPort) (net.Conn, error) {
	if session := t.initSession(); session != nil {
		return session.Dial(ctx, network, to)
	}
	return nil, sandbox.ErrDetached
}
