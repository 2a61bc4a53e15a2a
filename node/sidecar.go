package node

import (
	"context"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cluster"
	"github.com/ovnd/ovnd/discovery/directory"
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
func (t *taskRunner) checkSidecar(task *cluster.Task) error {
	if _, ok := t.services[task.ServiceName]; !ok {
		return fmt.Errorf("node %s runs beside no application of service %s: start the node with \"ovnd up --service %s\", or constrain the service with --constraint engine.labels.%s%s==true", t.hostname, task.ServiceName, task.ServiceName, config.LabelService, task.ServiceName)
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
// listens at the service's port. Otherwise the node forwards connections to 127.0.0.1.
func (t *taskRunner) prepareSidecar(st *sandboxState) error {
	named := t.services[st.Task.Task.ServiceName]
	ports, portsErr := sidecarPorts(&st.Task.Task, named)
	device := t.tun.Mode != config.TUNNever && named == 0
	if device {
		if err := sandbox.OwnDevices(); err != nil {
			device = false
			t.log.Info("an application beside this node gets no device: connections are forwarded to 127.0.0.1", "service", st.Task.Task.ServiceName, "reason", err)
		}
	}
	t.sandboxes.mu.Lock()
	defer t.sandboxes.mu.Unlock()
	st.Task.Local = ports
	if st.Task.Device = device && !t.sandboxes.hasDeviceLocked(); st.Task.Device {
		return nil // a device has all ports
	}
	return portsErr
}

// sidecarStates describes the applications that run beside this node.
func (t *taskRunner) sidecarStates() []types.SidecarState {
	t.sandboxes.mu.Lock()
	defer t.sandboxes.mu.Unlock()
	list := make([]types.SidecarState, 0, len(t.services))
	for _, name := range slices.Sorted(maps.Keys(t.services)) {
		state := types.SidecarState{Service: name}
		for _, st := range t.sandboxes.byID {
			if st.Task == nil || st.ended() || st.Task.Task.ServiceName != name {
				continue
			}
			state.Task, state.Ready = st.Spec.Name, st.Task.Ready
			if st.Task.Device {
				state.Listens = "its own device"
			} else if len(st.Task.Local) > 0 {
				state.Listens = fmt.Sprintf("127.0.0.1:%d", st.Task.Local[0].Local)
			}
		}
		list = append(list, state)
	}
	return list
}

// withoutDevice records that a sidecar has no device.
func (t *taskRunner) withoutDevice(st *sandboxState) {
	t.sandboxes.mu.Lock()
	defer t.sandboxes.mu.Unlock()
	st.Task.Device = false
	if err := t.sandboxes.files.save(&st.record); err != nil {
		t.log.Warn("cannot save the record of a task", "task", st.Spec.Name, "error", err)
	}
}

// hasDeviceLocked reports whether a task has devices in the node's own namespace. A
// second device on the same network would not work, because answers would leave through
// the first.
func (s *sandboxes) hasDeviceLocked() bool {
	for _, st := range s.byID {
		if st.Task != nil && st.Task.Device && !st.ended() {
			return true
		}
	}
	return false
}

// sidecarProbe returns a health check that connects to the application.
func sidecarProbe(r *taskRecord) func(ctx context.Context) (code int, output string, err error) {
	return func(ctx context.Context) (int, string, error) {
		for _, p := range r.Local {
			if p.Protocol != directory.TCP {
				continue
			}
			to := netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 1}), p.Local)
			c, err := new(net.Dialer).DialContext(ctx, "tcp", to.String())
			if err != nil {
				return 1, err.Error(), nil //nolint:nilerr // the result of the check, not a failure of it
			}
			return 0, "port " + strconv.Itoa(int(p.Local)) + " is open", c.Close()
		}
		return 0, "no TCP port to check", nil
	}
}

// startSidecarResolverLocked lets an application with a device resolve the names of its
// networks, if the container's resolv.conf is writable.
func (s *sandboxes) startSidecarResolverLocked(st *sandboxState) {
	socks, restore, err := sandbox.OwnNames(s.resolvConf(st).Sandbox())
	if err == nil {
		st.restoreNames = restore
		if err = s.startResolverLocked(st, socks); err != nil {
			restore()
			st.restoreNames = nil
		}
	}
	if err != nil {
		s.log.Info("an application beside this node can use addresses of its networks but no names: the node cannot change its resolv.conf", "task", st.Spec.Name, "reason", err)
	}
}
