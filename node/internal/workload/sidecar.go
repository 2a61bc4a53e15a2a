package workload

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/discovery/resolver"
	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/guest/sidecar"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/internal/sandbox/health"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
	"github.com/ovnd/ovnd/node/config"
)

// sidecarDrainPoll is how often a sidecar that stops looks at its application's connections.
const sidecarDrainPoll = 50 * time.Millisecond

// sidecarHealth is the health check for an application whose service has none: the
// application must listen. There is no limit on when it starts.
var sidecarHealth = health.Config{
	Interval: 2 * time.Second, Timeout: 2 * time.Second, Retries: 3,
	StartPeriod: 365 * 24 * time.Hour, StartInterval: 250 * time.Millisecond,
}

// checkSidecar returns an error if the application of the task's service does not run
// beside this node.
func (r *Runner) checkSidecar(task *model.Task) error {
	if _, ok := r.cfg.Node.Services[task.ServiceName]; !ok {
		return fmt.Errorf("node %s is not a sidecar of service %s: start the node with \"ovnd up --service %s\", or constrain the service with --constraint engine.labels.%s%s==true", r.cfg.Node.Hostname, task.ServiceName, task.ServiceName, config.LabelService, task.ServiceName)
	}
	return nil
}

// sidecarPorts returns the ports of a service's application. named is the port of `up
// --service` and replaces the first one; 0 replaces none.
func sidecarPorts(task *model.Task, named uint16) ([]localPort, error) {
	published := make([]directory.Port, 0, len(task.Ports))
	for _, p := range task.Ports {
		published = append(published, p.Port)
	}
	targets, err := model.SidecarPorts(task.Env, published)
	if err != nil {
		return nil, err
	}
	if len(targets) == 0 && named != 0 {
		targets = []directory.Port{{Protocol: directory.TCP, Target: named}}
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
	t.net.local = ports
	t.net.ownDevice = device && t.state.live() && r.claims.takeOwnDevice()
	if t.net.ownDevice {
		return nil // a device has all ports
	}
	return portsErr
}

// giveUpDevice records that a sidecar's init could not create its devices.
func (t *Task) giveUpDevice(reason error) {
	t.log.Warn("an application beside this node gets no device: its ports are reached at 127.0.0.1", "task", t.Name(), "error", reason)
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.state.live() {
		t.runner.claims.release(netip.Addr{}, nil, t.net.ownDevice)
	}
	t.net.ownDevice = false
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
	state := types.SidecarState{Service: t.spec.ServiceName, Task: t.Name(), Ready: t.state.wasReady() && t.net.pendingProtocols == 0}
	switch {
	case t.net.ownDevice:
		state.Listens = "its own device"
	case len(t.net.local) > 0:
		state.Listens = fmt.Sprintf("127.0.0.1:%d", t.net.local[0].Local)
	default:
		state.Listens = "no port"
	}
	return state
}

// clientSource returns where the clients of a task without TUN appear to come from. Without root that can only be an
// address of the machine, but a stranger at a published port at least does not come from 127.0.0.1.
func (t *taskInfo) clientSource(mayBeStranger bool) *clientaddr.Source {
	if mayBeStranger || t.isSidecar() {
		return clientaddr.Find()
	}
	return nil
}

// awaitApplication waits for the connections of a sidecar's application, which gets no signal from the
// node and cannot go on without it.
func (t *Task) awaitApplication(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, t.runner.cfg.Node.Sidecar.Drain())
	defer cancel()
	for t.hasConnections() && !t.hasEnded() {
		if !backoff.Sleep(ctx, sidecarDrainPoll) {
			return
		}
	}
}

// hasConnections reports whether a sidecar's application has open connections: at the task's addresses, or
// through the node's proxies.
func (t *Task) hasConnections() bool {
	if t.runner.cfg.Proxies.Dialed() > 0 {
		return true
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.ContainsFunc(t.net.interfaces.own(), func(in *networkInterface) bool {
		if in.stack != nil {
			return len(in.stack.Connections()) > 0
		}
		flows, _ := connectionsOf(os.Getpid(), notIn(unix.BPF_TCP_TIME_WAIT)) // unknown counts as none
		return slices.ContainsFunc(flows, func(f firewall.Flow) bool { return f.Local.Addr() == in.addr() })
	})
}

// sidecarCheckLocked returns the health check of an application whose service has none.
func (t *Task) sidecarCheckLocked() checkFunc {
	check, ok := t.runner.cfg.Node.Sidecar.Checks[t.spec.ServiceName]
	if !ok {
		return t.net.local.probe(t.serveExcept)
	}
	var first uint16
	if i := slices.IndexFunc(t.net.local, func(p localPort) bool { return p.Protocol == directory.TCP }); i >= 0 {
		first = t.net.local[i].Local
	}
	return func(ctx context.Context) (code int, output string, err error) {
		if err = check.Run(ctx, first); err != nil && !budget.IsShortage(err) {
			return 1, err.Error(), nil
		}
		return 0, "the application answers", err
	}
}

// probe returns a health check that connects to the first TCP port of a sidecar's application, and looks for its
// UDP sockets. It calls partly while only these are missing.
func (l localPorts) probe(partly func(missing directory.Protocols)) checkFunc {
	first := slices.IndexFunc(l, func(p localPort) bool { return p.Protocol == directory.TCP })
	udp := sidecar.UDPCheck{HasTCP: first >= 0}
	for _, p := range l {
		if p.Protocol == directory.UDP {
			udp.Add(p.Local)
		}
	}
	return func(ctx context.Context) (code int, output string, err error) {
		output = "no TCP port to check"
		if first >= 0 {
			var c net.Conn
			if c, err = l.dial(ctx, "tcp", directory.Port{Protocol: directory.TCP, Target: l[first].Target}, clientaddr.Find()); err == nil {
				output, err = "port "+strconv.Itoa(int(l[first].Local))+" is open", c.Close()
			}
		}
		if err == nil {
			err = udp.Run(time.Now())
		}
		if errors.Is(err, sidecar.ErrOnlyTCP) {
			partly(directory.Only(directory.UDP))
		}
		if err != nil && !budget.IsShortage(err) {
			return 1, err.Error(), nil
		}
		return 0, output, err
	}
}

// withOwnNdots returns conf with the ndots option of a resolv.conf, unless the service has one.
// Without a pod's ndots:5, musl would no longer find the names of its cluster, such as api.default.
func withOwnNdots(conf resolver.Conf, file []byte) resolver.Conf {
	if conf.NdotsSet() {
		return conf
	}
	options := resolver.ParseConf(sandbox.OriginalResolv(file)).Options
	options = slices.DeleteFunc(options, func(o string) bool { return !strings.HasPrefix(o, "ndots:") })
	conf.Options = slices.Concat(conf.Options, options)
	return conf
}

// startSidecarResolver lets an application with a device resolve the names of its
// networks, if the container's resolv.conf is writable.
func (n *taskNetwork) startSidecarResolver() {
	own, _ := os.ReadFile("/etc/resolv.conf") // OwnNames fails too
	socks, restore, err := sandbox.OwnNames(withOwnNdots(n.info.resolvConf(n.overlay), own).Sandbox(n.info.dnsOptions()...))
	if err == nil {
		n.resolver.restoreFile = restore
		if err = n.startResolver(socks); err != nil {
			err = errors.Join(err, n.resolver.close())
		}
	}
	if err != nil {
		n.info.log.Info("an application beside this node can use the addresses of its networks, but not their names: the node cannot change its resolv.conf",
			"task", n.info.Name(), "reason", err)
	}
}
