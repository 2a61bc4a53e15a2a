package workload

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/moby/moby/api/types/network"

	"github.com/ovnd/ovnd/discovery/resolver"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/node/internal/overlay"
	"github.com/ovnd/ovnd/node/internal/subsystem"
)

// helperTimeout is how long a task's resolver or health check may take to stop.
const helperTimeout = time.Second

// A taskResolver answers a task's queries. The zero value has stopped.
type taskResolver struct {
	server  *subsystem.Subsystem
	sockets *sandbox.Resolver // for starting server again; only for tasks of containers
	dial    resolver.DialFunc // from the sandbox
	// restoreFile restores the resolv.conf of the node's own container; nil: it was not
	// replaced.
	restoreFile func()
}

func (r *taskResolver) close() (err error) {
	if r.server != nil {
		err = r.server.Stop(helperTimeout)
	}
	if r.sockets != nil {
		err = errors.Join(err, r.sockets.Close())
	}
	if r.restoreFile != nil {
		r.restoreFile()
	}
	*r = taskResolver{}
	return err
}

// startResolver answers the sandbox's queries at 127.0.0.11.
func (n *taskNetwork) startResolver(socks *sandbox.Resolver) error {
	if socks == nil {
		return errors.New("the init sent no sockets for the resolver")
	}
	udp, err := net.FilePacketConn(socks.UDP)
	if err != nil {
		return fmt.Errorf("resolver: %w", err)
	}
	tcp, err := net.FileListener(socks.TCP)
	if err != nil {
		return errors.Join(fmt.Errorf("resolver: %w", err), udp.Close())
	}
	scope := n.resolverScope()
	if *n.state == stateStarting {
		scope.Answered = n.watchQueries(scope)
	}
	if socks.Inside != nil {
		conn, err := net.FilePacketConn(socks.Inside)
		if err != nil {
			return errors.Join(fmt.Errorf("resolver: %w", err), udp.Close(), tcp.Close())
		}
		scope.Inside = &resolver.Inside{Conn: conn}
		for _, server := range socks.Servers {
			scope.Inside.Servers = append(scope.Inside.Servers, netip.AddrPortFrom(server, sandbox.ResolverAddr.Port()))
		}
	}
	// These connections are duplicates. Keep the originals of a container whose
	// networks may change.
	if n.info.owner == ownerContainer {
		n.resolver.sockets = socks
	} else {
		n.info.warn("close the resolver's sockets", socks.Close())
	}
	n.resolver.server = subsystem.Start(context.Background(), "resolver of "+n.info.Name(), func(ctx context.Context) error {
		return n.overlay.Names.Serve(ctx, scope, udp, tcp)
	})
	return nil
}

// renewResolver restarts the resolver of a container's task with its current networks.
func (n *taskNetwork) renewResolver() error {
	r := &n.resolver
	if r.server == nil || r.sockets == nil {
		return nil
	}
	n.info.warn("stop its resolver", r.server.Stop(helperTimeout)) // a slow one closes only its own duplicates
	r.server = nil
	return n.startResolver(r.sockets)
}

// resolvConf returns the settings for the task's resolv.conf: the machine's, and the task's
// own, which take precedence.
func (t *taskInfo) resolvConf(o *overlay.Overlay) resolver.Conf {
	conf := o.HostConf.Conf()
	if t.spec == nil {
		return conf
	}
	return withDNSOf(t.spec, conf)
}

// dnsOptions returns the task's own options for resolv.conf.
func (t *taskInfo) dnsOptions() []string {
	if t.spec == nil {
		return nil
	}
	return t.spec.DNSOptions
}

// hostResolvConf returns the resolv.conf of a task that has no resolver of the node,
// because it uses the machine's network or none: the machine's file at path, changed by
// the DNS settings of the task. It is nil if there is neither.
func hostResolvConf(path string, task *model.Task) ([]byte, error) {
	file, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	if err != nil || len(task.DNS)+len(task.DNSSearch)+len(task.DNSOptions) == 0 {
		return file, err
	}
	return withDNSOf(task, resolver.ParseConf(file)).File(), nil
}

// withDNSOf returns conf with the DNS settings of a task, which take precedence.
func withDNSOf(task *model.Task, conf resolver.Conf) resolver.Conf {
	if len(task.DNS) > 0 {
		conf.Servers = nil
	}
	for _, server := range task.DNS {
		if addr, err := netip.ParseAddr(server); err == nil { // checked with the service
			conf.Servers = append(conf.Servers, addr)
		}
	}
	if len(task.DNSSearch) > 0 {
		conf.Search = task.DNSSearch
	}
	if len(task.DNSOptions) > 0 {
		conf.Options = task.DNSOptions
	}
	return conf
}

// resolverScope returns the names that the sandbox can look up: those of its
// networks, in the order of its interfaces, without the ingress network.
func (n *taskNetwork) resolverScope() resolver.Scope {
	conf := n.info.resolvConf(n.overlay)
	// If the file of the node's own container was replaced, the resolver in the
	// original file knows names without a dot.
	sc := resolver.Scope{Internal: !n.reachesOutside(), NdotsSet: conf.NdotsSet() && n.resolver.restoreFile == nil, Guard: n.ns.guard}
	sc.HasRoute, sc.IsDefault = n.target.hasRoute, n.defaultNetworks
	if n.info.spec != nil && len(n.info.spec.DNS) > 0 {
		sc.Upstreams, sc.Route = conf.Upstreams(), n.nameServerRoute()
	}
	sc.Options = n.info.dnsOptions()
	if n.info.spec != nil && len(n.info.spec.DNSSearch) > 0 {
		sc.Search = conf.Search
	}
	for _, in := range n.interfaces {
		for _, addr := range in.portAddrs() {
			sc.Subnets = append(sc.Subnets, addr.Masked())
		}
	}
	for _, in := range n.interfaces.own() {
		// As in Docker, containers on the default bridge have no names for each other.
		if overlay.IsLocalNetwork(in.NetworkID) && in.NetworkName == network.NetworkBridge {
			continue
		}
		sc.Networks = append(sc.Networks, in.NetworkID)
		for alias, name := range in.attachment.Links {
			if sc.Aliases == nil {
				sc.Aliases = make(map[string]string)
			}
			sc.Aliases[alias] = name
		}
	}
	return sc
}

// nameServerRoute returns [resolver.Scope.Route]. A name server on the task's loopback or networks is asked from
// its sandbox, so the networks' rules apply. One at a gateway's address is the machine. All others are asked from the
// machine, because the task's allowlist need not list them.
func (n *taskNetwork) nameServerRoute() func(netip.AddrPort) (netip.AddrPort, resolver.DialFunc) {
	m, fromSandbox, isInternal := n.membership, n.resolver.dial, !n.reachesOutside()
	var gateways []netip.Addr
	var subnets []netip.Prefix
	for _, in := range n.interfaces.own() { // not ingress, whose usual range has the name server of many a cloud
		subnets = append(subnets, in.portAddrs()...)
		if in.LeadsOut {
			gateways = append(gateways, in.Gateway, in.Gateway6)
		}
	}
	return func(server netip.AddrPort) (netip.AddrPort, resolver.DialFunc) {
		addr := server.Addr()
		onLink := slices.ContainsFunc(subnets, func(p netip.Prefix) bool { return p.Contains(addr) })
		if isInternal || addr.IsLoopback() || addr.IsUnspecified() || onLink && !slices.Contains(gateways, addr) {
			return server, fromSandbox
		}
		if to, ok := m.NameServer(server, gateways); ok {
			return to, nil
		}
		return netip.AddrPort{}, nil
	}
}
