package workload

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
	"github.com/ovnd/ovnd/node/config"
)

// On a machine without sandboxes, a task is an ordinary process without a TUN
// device. The node forwards connections to the task's addresses to 127.0.0.1.
// Each port of the service is mapped to a port of the machine, a different one
// for each task, so that several tasks fit on one machine. The variable PORT
// tells the task its port.

// A localPort maps a port at a task's overlay addresses to a port of the machine.
type localPort struct {
	Protocol directory.Protocol
	Target   uint16 // on the networks
	Local    uint16 // of 127.0.0.1
}

// localPorts are the ports of a task without TUN.
type localPorts []localPort

// target returns the machine's address that stands for a port on the task's networks.
func (l localPorts) target(p directory.Protocol, port uint16) (netip.AddrPort, bool) {
	for _, own := range l {
		if own.Protocol == p && own.Target == port {
			return netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 1}), own.Local), true
		}
	}
	return netip.AddrPort{}, false
}

// dial connects to the machine's port that stands for port p.
func (l localPorts) dial(ctx context.Context, network string, p directory.Port, from *clientaddr.Source) (net.Conn, error) {
	to, ok := l.target(p.Protocol, p.Target)
	if !ok {
		return nil, fmt.Errorf("port %d of the task is closed", p.Target)
	}
	return from.Dialer(budget.Published.Dialer(), to.Addr()).DialContext(ctx, network, to.String())
}

// whoamiPorts are those of the built-in server.
var whoamiPorts = []directory.Port{
	{Protocol: directory.TCP, Target: 80}, {Protocol: directory.TCP, Target: 7}, {Protocol: directory.UDP, Target: 7},
}

// checkWithoutTUN returns an error if the task needs namespaces; reason is why
// this node has none.
func checkWithoutTUN(task *model.Task, reason string) error {
	refuse := func(what string) error {
		return fmt.Errorf("this node has no sandboxes (%s) and cannot run a task with %s: remove that setting, or constrain the service to nodes with sandboxes: --constraint engine.labels.%s==true", reason, what, config.LabelTUN)
	}
	switch {
	case len(task.Files) > 0:
		return refuse("secrets or configs")
	case len(task.Hosts) > 0:
		return refuse("--host")
	case len(task.DNS)+len(task.DNSSearch)+len(task.DNSOptions) > 0:
		return refuse("--dns options")
	case task.Command == model.ImageSidecar: // its application is confined where it runs
	case isEnclosed(task):
		return refuse("only internal networks")
	case len(task.Sysctls) > 0:
		return refuse("--sysctl")
	case len(task.CapDrop) > 0 && os.Geteuid() == 0:
		return refuse("--cap-drop")
	}
	for _, m := range task.Mounts {
		if m.Source != m.Target || m.ReadOnly {
			return refuse("mounts, except a path mounted on itself")
		}
	}
	return nil
}

// isEnclosed reports whether a task's networks promise that it does not reach the outside.
func isEnclosed(task *model.Task) bool {
	own := slices.DeleteFunc(slices.Clone(task.Networks), func(n model.TaskNetwork) bool { return n.Network.Ingress })
	return len(own) > 0 && !slices.ContainsFunc(own, func(n model.TaskNetwork) bool { return !n.Network.Internal })
}

// targetPorts returns the ports of a task's service. The variable PORT stands for the
// first one. In this order they are: PORT in the service's environment, at which the
// task listens on nodes with sandboxes; the published ports; the ports of the built-in
// server.
func targetPorts(task *model.Task) ([]directory.Port, error) {
	var ports []directory.Port
	seen := make(map[directory.Port]bool)
	add := func(p directory.Port) {
		p = directory.Port{Protocol: p.Protocol, Target: p.Target}
		if p.Target != 0 && !seen[p] {
			ports, seen[p] = append(ports, p), true
		}
	}
	for _, kv := range task.Env {
		if v, ok := strings.CutPrefix(kv, "PORT="); ok {
			n, err := strconv.ParseUint(v, 10, 16)
			if err != nil || n == 0 {
				return nil, fmt.Errorf("--env PORT=%s: this node has no sandboxes and uses PORT as the port on the network: want 1 to 65535", v)
			}
			add(directory.Port{Protocol: directory.TCP, Target: uint16(n)})
		}
	}
	for _, p := range task.Ports {
		if p.Protocol == directory.SCTP {
			return nil, errors.New("protocol sctp is not supported: publish tcp or udp")
		}
		add(p.Port)
	}
	if task.Command == model.ImageWhoami {
		for _, p := range whoamiPorts {
			add(p)
		}
	}
	return ports, nil
}

// envWithoutTUN adds to a task's environment the ports to listen on and the proxy
// to its networks. Proxy variables that the service sets stay.
func envWithoutTUN(env []string, whoami bool, ports []localPort, proxy []string) []string {
	env = slices.DeleteFunc(env, func(kv string) bool { return strings.HasPrefix(kv, "PORT=") })
	named := make(map[uint16]bool)
	for i, p := range ports {
		if i == 0 {
			env = append(env, fmt.Sprintf("PORT=%d", p.Local))
		}
		if !named[p.Target] {
			env, named[p.Target] = append(env, fmt.Sprintf("PORT_%d=%d", p.Target, p.Local)), true
		}
		if whoami && p.Target == whoamiPorts[1].Target && i > 0 && p.Protocol == directory.TCP {
			env = append(env, fmt.Sprintf("ECHO_PORT=%d", p.Local))
		}
	}
	for _, kv := range proxy {
		name, _, _ := strings.Cut(kv, "=")
		if !slices.ContainsFunc(env, func(own string) bool { return strings.HasPrefix(own, name+"=") }) {
			env = append(env, kv)
		}
	}
	return env
}
