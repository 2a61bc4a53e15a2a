package workload

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/host/netmon"
	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/packet/ip6"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/node/internal/overlay"
)

// A task reaches the outside over IPv6 by a ULA on the gateway bridge. It has one if the node has IPv6 turned on,
// the machine has IPv6, and neither the task's sysctls nor a label of its service disable it.

// switchTimeout is how long SetIPv6 waits for a task that is starting.
const switchTimeout = 20 * time.Second

// IPv6 reports whether the node has IPv6 turned on.
func (r *Runner) IPv6() bool { return !r.noIPv6.Load() }

// SetIPv6 turns IPv6 on or off for new tasks, and for the running tasks of services and containers. These also get
// the machine's present routes. No task ends.
func (r *Runner) SetIPv6(ctx context.Context, on bool) types.IPv6Response {
	r.noIPv6.Store(!on)
	var res types.IPv6Response
	_, res.MachineHasIPv6 = netmon.Routes6()
	for _, t := range r.all() {
		changed, err := t.followIPv6(ctx)
		if err != nil && !t.hasEnded() {
			res.Warnings = append(res.Warnings, fmt.Sprintf("%s keeps its IPv6 as it is until it starts again: %v", t.Name(), err))
		} else if changed {
			res.Changed++
		}
	}
	r.log.Info("IPv6 for tasks was set", "on", on, "changed", res.Changed)
	return res
}

// DescribeIPv6 adds the node's setting to a status. It removes the ULAs that tasks do not have from the ports:
// see networkInterface.portAddrs.
func (r *Runner) DescribeIPv6(st *types.Status) {
	st.IPv6 = new(r.IPv6())
	unused := make(map[netip.Addr]bool)
	for _, t := range r.all() {
		if to := t.target.hostAddr.Load(); to != nil && to.networkID == overlay.BridgeID && !to.ula.IsValid() {
			unused[ip6.OnBridge(to.addr)] = true
		}
	}
	for i := range st.Ports {
		p := &st.Ports[i]
		p.Addresses = slices.DeleteFunc(slices.Clone(p.Addresses), func(a netip.Addr) bool { return unused[a] })
	}
}

// allowsIPv6 reports whether the task may reach the outside over IPv6 by a device, if the machine does.
func (n *taskNetwork) allowsIPv6(device string) bool {
	optedOut := n.info.spec != nil && disablesIPv6(n.info.spec.Sysctls, device)
	return !optedOut && !n.noIPv6 && !n.nodeNoIPv6.Load()
}

// disablesIPv6 reports whether sysctls turn IPv6 off for a device. In Docker "default" does too, because the
// devices are added later.
func disablesIPv6(sysctls map[string]string, device string) bool {
	return slices.ContainsFunc([]string{"all", "default", device}, func(name string) bool {
		value, _ := strconv.Atoi(strings.TrimSpace(sysctls["net.ipv6.conf."+name+".disable_ipv6"])) // the shim refuses other texts
		return value != 0
	})
}

// labelDisablesIPv6 reports whether a task's service had IPv6 turned off when the task was created.
func labelDisablesIPv6(spec *model.Task) bool {
	on := label.IPv6.Of(spec.ServiceLabels)
	return !on
}

// applyIPv6Label gives a service's task the setting that a manager has sent. on is nil if none has. While the task
// is starting, it returns a channel: call it again when that is closed.
func (t *Task) applyIPv6Label(on *bool) (retry <-chan struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()
	was := t.net.noIPv6
	if on == nil || was == !*on {
		return nil
	}
	t.net.noIPv6 = !*on
	changed, err := t.net.updateIPv6()
	switch {
	case errors.Is(err, errStarting):
		t.net.noIPv6 = was
		return t.connected
	case err != nil:
		t.net.noIPv6 = was // the next change of the policy tries again
		t.warn("apply the label "+label.IPv6.Key, err)
	case !changed:
		t.warn("save its record", t.saveLocked())
	}
	return nil
}

// followIPv6 gives the task the IPv6 that a new one would get, and reports whether that has changed anything.
func (t *Task) followIPv6(ctx context.Context) (changed bool, err error) {
	update := func() (bool, error) {
		t.mu.Lock()
		defer t.mu.Unlock()
		return t.net.updateIPv6()
	}
	if changed, err = update(); !errors.Is(err, errStarting) {
		return changed, err
	}
	ctx, cancel := context.WithTimeout(ctx, switchTimeout)
	defer cancel()
	if t.waitFor(ctx, t.connected) != nil {
		return false, errStarting
	}
	return update()
}

var (
	errStarting   = errors.New("it is still starting")
	errNotManaged = errors.New("its namespace belongs to a command, a sidecar or another engine")
)

func (n *taskNetwork) updateIPv6() (changed bool, err error) {
	bridge := n.interfaces.bridge()
	if bridge == nil || !n.state.live() {
		return false, nil
	}
	device := cmp.Or(n.interfaces.exit(), bridge)
	if device.Standby { // moveDefaultRoute is about to apply the setting
		return false, nil
	}
	oldBridge, oldDevice := bridge.Interface, device.Interface
	n.assignRoutes()
	switch {
	case sameIPv6(&oldBridge, &bridge.Interface) && sameIPv6(&oldDevice, &device.Interface):
		return false, nil
	case n.info.owner == ownerCommand || n.info.bare:
		err = errNotManaged
	case !n.state.isNew() && n.proc.session == nil:
		err = errStarting
	default:
		defer n.abortLostIPv6()()
		err = n.updateAddrs()
	}
	if err != nil {
		bridge.Interface, device.Interface = oldBridge, oldDevice
		return false, err
	}
	n.retarget()
	n.setProfile()
	n.info.warn("save its record", n.save())
	return true, nil
}

func sameIPv6(a, b *sandbox.Interface) bool {
	return len(a.Addrs) == len(b.Addrs) && slices.Equal(a.Routes6, b.Routes6)
}

// updateAddrs gives the devices of a running task the IPv6 of its interfaces.
func (n *taskNetwork) updateAddrs() error {
	if n.proc.session == nil {
		return nil // the init will create them
	}
	return sandbox.UpdateAddrs(n.proc.init.PID, n.interfaces.devices())
}
