package workload

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cluster"
	"github.com/ovnd/ovnd/internal/budget"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/node/config"
	"github.com/ovnd/ovnd/sandbox"
	"github.com/ovnd/ovnd/sandbox/health"
)

// sidecarHealth is the health check for an application whose service has none: the
// application must accept connections. There is no limit on when it starts.
var sidecarHealth = health.Config{
	Interval: 2 * time.Second, Timeout: 2 * time.Second, Retries: 3,
	StartPeriod: 365 * 24 * time.Hour, StartInterval: 250 * time.Millisecond,
}

// checkSidecar returns an error if the application of the task's service does not run
// beside this node.
func (r *Runner) checkSidecar(task *cluster.Task) error {
	if _, ok := r.cfg.Node.Services[task.ServiceName]; !ok {
		return fmt.Errorf("node %s is not a sidecar of service %s: start the node with \"ovnd up --service %s\", or constrain the service with --constraint engine.labels.%s%s==true", r.cfg.Node.Hostname, task.ServiceName, task.ServiceName, config.LabelService, task.ServiceName)
	}
	return nil
}

// sidecarPorts returns the ports of a service's application. named is the port of `up
// --service` and replaces the first one; 0 replaces none.
func sidecarPorts(task *cluster.Task, named uint16) ([]localPort, error) {
	targets, err := targetPorts(task)
	if err != nil {
		return nil, err
	}
	if len(targets) == 0 && named != 0 {
		targets = []directory.Port{{Protocol: directory.TCP, Target: named}}
	}
	if len(targets) == 0 {
		return nil, fmt.Errorf("at which port does the application of service %s listen? Publish it, give the service --env PORT=…, or the node --service %s=PORT", task.ServiceName, task.ServiceName)
	}
	ports := make([]localPort, len(targets))
	for i, p := range targets {
		ports[i] = localPort{p.Protocol, p.Target, p.Target}
		if named != 0 && p.Target == targets[0].Target {
			ports[i].Local = named
		}
	}
	return ports, nil
}

// prepareSidecar decides how the application is reached. It gets a device if the node
// may create one in its namespace, no other task has one there, and the application
// listens on the service's port. Otherwise the node forwards connections to 127.0.0.1.
func (t *Task) prepareSidecar() error {
	r := t.runner
	named := r.cfg.Node.Services[t.spec.ServiceName]
	ports, portsErr := sidecarPorts(t.spec, named)
	device := r.cfg.TUN.Mode != config.TUNNever && named == 0
	if device {
		if err := sandbox.OwnDevices(); err != nil {
			device = false
			r.log.Info("an application beside this node gets no device: connections are forwarded to 127.0.0.1", "service", t.spec.ServiceName, "reason", err)
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.local = ports
	t.ownDevice = device && t.state.live() && r.claims.takeOwnDevice()
	if t.ownDevice {
		return nil // a device has all ports
	}
	return portsErr
}

// giveUpDevice records that a sidecar's init could not create its devices.
func (t *Task) giveUpDevice(reason error) {
	t.runner.log.Warn("an application beside this node gets no device: its ports are reached at 127.0.0.1", "task", t.Name(), "error", reason)
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.state.live() {
		t.runner.claims.release(netip.Addr{}, nil, t.ownDevice)
	}
	t.ownDevice = false
	t.warn("save its record", t.saveLocked())
}

// Sidecars describes the applications that run beside this node.
func (r *Runner) Sidecars() []types.SidecarState {
	list := make([]types.SidecarState, 0, len(r.cfg.Node.Services))
	for _, name := range slices.Sorted(maps.Keys(r.cfg.Node.Services)) {
		state := types.SidecarState{Service: name}
		for _, t := range r.all() {
			if t.owner == ownerService && t.spec.ServiceName == name && !t.hasEnded() {
				state = t.sidecarState()
			}
		}
		list = append(list, state)
	}
	return list
}

func (t *Task) sidecarState() types.SidecarState {
	t.mu.Lock()
	defer t.mu.Unlock()
	state := types.SidecarState{Service: t.spec.ServiceName, Task: t.Name(), Ready: t.state.wasReady()}
	if t.ownDevice {
		state.Listens = "its own device"
	} else if len(t.local) > 0 {
		state.Listens = fmt.Sprintf("127.0.0.1:%d", t.local[0].Local)
	}
	return state
}

// probe is a health check that connects to a sidecar's application.
func (l localPorts) probe(ctx context.Context) (code int, output string, err error) {
	for _, p := range l {
		if p.Protocol != directory.TCP {
			continue
		}
		c, err := l.dial(ctx, "tcp", directory.Port{Protocol: p.Protocol, Target: p.Target})
		if budget.IsShortage(err) {
			return 0, "", err
		}
		if err != nil {
			return 1, err.Error(), nil //nolint:nilerr // the result of the check, not a failure of it
		}
		return 0, "port " + strconv.Itoa(int(p.Local)) + " is open", c.Close()
	}
	return 0, "no TCP port to check", nil
}

// startSidecarResolverLocked lets an application with a device resolve the names of its
// networks, if the container's resolv.conf is writable.
func (t *Task) startSidecarResolverLocked() {
	socks, restore, err := sandbox.OwnNames(t.resolvConf().Sandbox())
	if err == nil {
		t.resolver.restoreFile = restore
		if err = t.startResolverLocked(socks); err != nil {
			err = errors.Join(err, t.resolver.close())
		}
	}
	if err != nil {
		t.runner.log.Info("an application beside this node can use addresses of its networks but no names: the node cannot change its resolv.conf", "task", t.Name(), "reason", err)
	}
}
