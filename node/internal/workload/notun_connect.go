package workload

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/node/internal/overlay"
	"github.com/ovnd/ovnd/node/internal/proxies"
)

// listenWarnDelay is the time after a task's start from which refused connections are
// logged. It applies to tasks without TUN.
const listenWarnDelay = 10 * time.Second

// taskUserPrefix and the first digits of a task's container ID are the user name
// by which the task's programs use the proxy.
const taskUserPrefix = "task-"

// prepareWithoutTUN gives a task without TUN its ports and its environment.
func (t *Task) prepareWithoutTUN() error {
	if t.isSidecar() {
		return t.prepareSidecar()
	}
	targets, err := targetPorts(t.spec)
	if err != nil {
		return err
	}
	proxy := t.runner.cfg.Proxies
	at, err := proxy.TasksAt()
	if err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.state.live() {
		return overlay.ErrLeftSwarm
	}
	if t.net.local, err = t.runner.claims.takeLocalPorts(targets); err != nil {
		return err
	}
	cmd := t.proc.command
	cmd.Env = envWithoutTUN(cmd.Env, t.spec.Command == model.ImageWhoami, t.net.local, proxy.Env(at, taskUserPrefix+t.id[:12]))
	return nil
}

// claimedPorts returns the ports that the node has chosen for the task. Those of a
// sidecar are its application's.
func (n *taskNetwork) claimedPorts() localPorts {
	if n.info.isSidecar() {
		return nil
	}
	return n.local
}

// connectWithoutTUN creates a network stack for each interface of a task without TUN,
// and announces its addresses.
func (n *taskNetwork) connectWithoutTUN(a sandbox.Attachment) error {
	if len(a.Devices) > 0 || a.Resolver != nil {
		return errors.New("a task without TUN has unexpectedly sent network devices")
	}
	for _, in := range n.interfaces {
		var started atomic.Pointer[overlay.StackHost]
		n.protect(in, func() []firewall.Flow {
			if h := started.Load(); h != nil {
				return h.Connections()
			}
			return nil
		})
		h, err := n.membership.StartHost(overlay.HostConfig{
			NetworkID: in.NetworkID, EndpointID: in.EndpointID, Name: n.info.Name(),
			Addr: in.Addrs[0], MTU: in.MTU, Target: n.local.target, Refused: n.warnNotListening(n.local), Owner: n.ns.flows,
			Clients: n.info.clientSource(in.onIngress() && n.target.clients.Load().Label != directory.ClientAddressNode),
		})
		if err != nil {
			return fmt.Errorf("interface %s: %w", in.Name, err)
		}
		started.Store(h)
		in.stack = h
		if err := n.announce(in, h); err != nil {
			return err
		}
	}
	return nil
}

// warnNotListening returns a callback for refused connections. It logs once that
// a task's program does not listen on the port that its environment names. The
// health check reports this for sidecars.
func (n *taskNetwork) warnNotListening(ports localPorts) func(port uint16) {
	var once sync.Once
	began := time.Now()
	return func(port uint16) {
		to, ok := ports.target(directory.TCP, port)
		if !ok || time.Since(began) < listenWarnDelay || n.info.isSidecar() {
			return
		}
		once.Do(func() {
			n.info.log.Warn("a task without TUN does not listen on the port that its environment names",
				"task", n.info.Name(), "port", port, "expected", to, "variable", fmt.Sprintf("PORT_%d", port))
		})
	}
}

// ProxyHosts returns the endpoints of the task without TUN that has this proxy user name, or
// nil.
func (r *Runner) ProxyHosts(user string) proxies.HostsFunc {
	id, ok := strings.CutPrefix(user, taskUserPrefix)
	if !ok || id == "" {
		return nil
	}
	for _, t := range r.all() {
		if t.bare && strings.HasPrefix(t.id, id) && !t.hasEnded() {
			return t.dialHosts
		}
	}
	return nil
}

// dialHosts returns the endpoints from which a task without TUN connects.
func (t *Task) dialHosts(context.Context) (list []proxies.DialHost, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.net.interfaces.connected() {
		return nil, overlay.ErrNotConnected
	}
	for _, in := range t.net.interfaces.own() {
		if in.stack != nil {
			list = append(list, proxies.DialHost{StackHost: in.stack, NetworkID: in.NetworkID, Network: in.NetworkName})
		}
	}
	return list, nil
}
