package node

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"time"

	"github.com/moby/moby/api/types/network"

	"github.com/ovnd/ovnd/cluster"
	"github.com/ovnd/ovnd/discovery/resolver"
	"github.com/ovnd/ovnd/node/internal/subsystem"
	"github.com/ovnd/ovnd/node/overlay"
	"github.com/ovnd/ovnd/sandbox"
)

// resolverTimeout is how long a sandbox's resolver may take to stop.
const resolverTimeout = time.Second

// startResolverLocked answers the sandbox's queries at 127.0.0.11.
func (s *sandboxes) startResolverLocked(st *sandboxState, socks *sandbox.Resolver) error {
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
	scope := s.resolverScope(st)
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
	if st.Task != nil && st.Task.Stored {
		st.sockets = socks
	} else if err := socks.Close(); err != nil {
		s.log.Warn("cannot close the resolver's sockets", "sandbox", st.Spec.Name, "error", err)
	}
	st.names = subsystem.Start(context.Background(), "resolver of "+st.Spec.Name, func(ctx context.Context) error {
		return s.overlay.Names.Serve(ctx, scope, udp, tcp)
	})
	return nil
}

// renewResolverLocked restarts the resolver of a stored container with the container's
// current networks.
func (s *sandboxes) renewResolverLocked(st *sandboxState) error {
	if st.names == nil || st.sockets == nil {
		return nil
	}
	if err := st.names.Stop(resolverTimeout); err != nil {
		return err
	}
	st.names = nil
	return s.startResolverLocked(st, st.sockets)
}

// resolvConf returns the settings for the sandbox's resolv.conf: those of the
// host, and those of the task's service, which take precedence.
func (s *sandboxes) resolvConf(st *sandboxState) resolver.Conf {
	if st.Task == nil {
		return s.overlay.HostConf.Conf()
	}
	return withDNSOf(&st.Task.Task, s.overlay.HostConf.Conf())
}

// machineNames returns the resolv.conf of a task that has no resolver of the node,
// because it uses the machine's network or none: the machine's file at path, changed by
// the DNS settings of the task. It is nil if there is neither.
func machineNames(path string, task *cluster.Task) ([]byte, error) {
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
func withDNSOf(task *cluster.Task, conf resolver.Conf) resolver.Conf {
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
func (s *sandboxes) resolverScope(st *sandboxState) resolver.Scope {
	conf := s.resolvConf(st)
	// If the file of the node's own container was replaced, the resolver in the
	// original file knows names without a dot.
	sc := resolver.Scope{Internal: st.internal(), NdotsSet: conf.NdotsSet() && st.restoreNames == nil}
	if st.Task != nil && len(st.Task.Task.DNS) > 0 {
		sc.Upstreams = conf.Upstreams()
	}
	if st.Task != nil && len(st.Task.Task.DNSSearch) > 0 {
		sc.Search = conf.Search
	}
	for _, in := range st.interfaces {
		for _, addr := range in.Addrs {
			sc.Subnets = append(sc.Subnets, addr.Masked())
		}
	}
	for _, in := range st.attachments() {
		// As in Docker, containers on the default bridge have no names for each other.
		if in.attachment.Network.Ingress || overlay.IsLocalNetwork(in.NetworkID) && in.NetworkName == network.NetworkBridge {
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
