package workload

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/internal/image"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/internal/sandbox/cgroup"
	rootfs "github.com/ovnd/ovnd/internal/sandbox/container"
	"github.com/ovnd/ovnd/node/internal/images"
	"github.com/ovnd/ovnd/node/internal/overlay"
)

// attachTimeout limits the wait for a task's addresses and ports.
const attachTimeout = time.Minute

// A Request describes a task of a service or of a container.
type Request struct {
	ID       string      // of its container
	Spec     *model.Task // Prepare completes it by the image, and keeps a copy
	Networks []Network   // in the order of the interfaces
	Ports    []Port      // of this machine, which lead to this task alone
	// Container is nil for a task of a service.
	Container *ContainerOptions
}

// ContainerOptions are the options that only containers of Docker's clients have.
type ContainerOptions struct {
	// Image is nil for a task that only waits, so that the node can connect from its sandbox.
	Image  *image.Image
	Domain string
	Step   *rootfs.Step // nil unless the task is a step of a build
	// NoNetwork leaves the task without interfaces and resolver. It uses the machine's
	// network with Spec.HostNetwork, or that of JoinNetwork if that is not nil.
	NoNetwork   bool
	JoinNetwork *Task
	// GatewayDevice gives the task a further interface for its default route, as containers of 0.7 and older have.
	GatewayDevice bool
	// FixedIDs lets setuid succeed without an effect, as it does in those containers.
	FixedIDs bool

	StdinOnce     bool
	Rows, Columns uint16

	MaskedPaths, ReadonlyPaths []string
	ShmSize                    int64
	HostIPC, NoShm             bool
	HostCgroups                bool // --cgroupns host
}

func (req *Request) owner() owner {
	if req.Container != nil {
		return ownerContainer
	}
	return ownerService
}

func (req *Request) runsImage() bool { return req.Container != nil || images.RunsImage(req.Spec) }

// Prepare makes a task ready to start: it unpacks the image, opens the ports and attaches
// the networks. After a success the caller must call Remove.
func (r *Runner) Prepare(ctx context.Context, req Request) (*Task, error) {
	box, err := r.sandboxOf(&req)
	if err != nil {
		return nil, err
	}
	if err := r.checkRoom(); err != nil {
		return nil, err
	}
	cmd, err := r.commandOf(ctx, &req, box.Bare)
	if err != nil {
		return nil, r.undoCommand(&req, err)
	}
	box.NetAdmin = !box.HostNetwork && cmd.Container != nil && slices.Contains(cmd.Container.Confinement.Capabilities, "NET_ADMIN")
	if box.NetAdmin && req.Container != nil && req.Container.JoinNetwork != nil {
		shared := req.Container.JoinNetwork
		shared.mu.Lock()
		shared.net.markNetAdmin()
		shared.mu.Unlock()
	}
	spec := *req.Spec
	spec.Files = nil
	if req.Container != nil && req.Container.Step != nil {
		spec.Env = nil // it may have secrets too
	}
	t, err := r.reserve(req.ID, box, req.owner(), &spec)
	if err != nil {
		return nil, r.undoCommand(&req, err)
	}
	t.ns.setEgress(r.firstEgress(&req))
	t.mu.Lock()
	t.proc.command = cmd
	t.net.directRoute = !t.bare && (req.Container == nil || !req.Container.GatewayDevice)
	t.net.noIPv6 = labelDisablesIPv6(&spec)
	t.mu.Unlock()
	if err = t.createCgroup(); err == nil {
		err = t.openNetworks(ctx, &req)
	}
	if err != nil {
		t.end()
		return nil, errors.Join(err, t.Remove())
	}
	return t, nil
}

// undoCommand releases the image and the volumes of a task that failed with err before it was registered.
func (r *Runner) undoCommand(req *Request, err error) error {
	if req.owner() == ownerService {
		r.releaseSlotVolumes(req.ID, req.Spec)
		r.cfg.Images.RemoveFiles(req.ID)
	}
	return err
}

// createCgroup enforces the task's limits, if it has any and the node can.
func (t *Task) createCgroup() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	dir, err := t.runner.cfg.Cgroup.Create(t.id, cgroup.Limits(t.spec.Limits))
	t.proc.hasCgroup = dir != ""
	if t.proc.command != nil {
		t.proc.command.Cgroup = dir
	}
	return err
}

// openNetworks gives a task its ports and interfaces. Ports come first: one that is taken is
// the more common error, and the task then joins no network.
func (t *Task) openNetworks(ctx context.Context, req *Request) error {
	onHost := req.Spec.HostNetwork && !t.bare
	isolated := req.Container != nil && req.Container.NoNetwork
	if onHost || isolated {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, attachTimeout)
	defer cancel()
	if t.bare {
		if err := t.prepareWithoutTUN(); err != nil {
			return err
		}
	}
	if err := t.openPorts(ctx, req.Ports); err != nil {
		return err
	}
	if err := t.attachAll(ctx, req.Networks); err != nil {
		return err
	}
	t.leadHostGatewayToTest(ctx)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.net.unshadowHostGateway()
	return nil
}

// sandboxOf returns the sandbox of a task, without interfaces. It refuses a task that this
// node cannot run.
func (r *Runner) sandboxOf(req *Request) (box sandbox.Spec, err error) {
	testHost, err := r.testHostOf(req)
	if err != nil {
		return box, err
	}
	if err := errors.Join(r.checkRequest(req), r.checkEgress(req)); err != nil {
		return box, err
	}
	m, err := r.Membership()
	if err != nil {
		return box, err
	}
	spec, options := req.Spec, req.Container
	box = sandbox.Spec{Name: spec.Name, Hostname: spec.Hostname}
	gateway := m.HostAddr()
	if spec.HostNetwork {
		gateway = m.MachineAddr()
	}
	if testHost != nil {
		gateway = netip.AddrFrom4([4]byte{127, 0, 0, 1})
	}
	if box.Hosts, err = hostEntries(spec.Hosts, gateway); err != nil {
		return box, cerrdefs.ErrInvalidArgument.WithMessage(err.Error())
	}
	if reason, bare := r.withoutSandbox(req); bare {
		box.Bare = true
		return box, checkWithoutTUN(spec, reason)
	}
	box.HostNetwork = spec.HostNetwork
	if box.HostNetwork && box.Hostname == "" {
		box.Hostname, _ = os.Hostname() // if it is unknown, the container's ID
	}
	if options != nil {
		box.Domain = options.Domain
	}
	switch {
	case testHost != nil:
		testHost.shareNetwork(&box)
		box.HostNetwork, box.Hostname = true, model.TestCommand
	case options != nil && options.JoinNetwork != nil:
		options.JoinNetwork.shareNetwork(&box)
	case box.HostNetwork, options != nil && options.NoNetwork:
		box.ResolvConf, err = hostResolvConf(overlay.ResolvConfPath, spec)
	}
	return box, err
}

// withoutSandbox reports whether a task runs as an ordinary process, and why.
func (r *Runner) withoutSandbox(req *Request) (reason string, bare bool) {
	if req.Spec.Command == model.ImageSidecar {
		return "a sidecar's application runs outside of the node's control", true
	}
	return r.cfg.TUN.Reason, !r.cfg.TUN.Sandboxes && !req.runsImage()
}

// shareNetwork lets another sandbox use the task's network, host name and names.
func (t *Task) shareNetwork(box *sandbox.Spec) {
	t.mu.Lock()
	defer t.mu.Unlock()
	own := t.net.sandbox()
	box.ResolvConf, box.Hostname, box.HostNetwork = own.ResolvConf, own.Hostname, own.HostNetwork
	box.Hosts = append(own.HostEntries(), box.Hosts...)
	box.JoinNetwork = t.proc.init.PID
	if own.HostNetwork {
		box.JoinNetwork = own.JoinNetwork // 0 for the machine's
	}
}

// markNetAdmin records that a container with NET_ADMIN shares the task's network.
func (n *taskNetwork) markNetAdmin() {
	if !n.state.live() {
		return
	}
	n.box.NetAdmin = true
	n.setProfile()
	if n.proc.session != nil {
		n.proc.session.StopSockets()
	}
	n.info.warn("save its record", n.save())
}

// hostEntries parses lines for /etc/hosts. host is the address by which sandboxes reach the
// machine.
func hostEntries(lines []string, host netip.Addr) (list []sandbox.HostEntry, err error) {
	for _, line := range lines {
		fields := strings.Fields(line)
		if len(fields) < 2 {
			return nil, fmt.Errorf("--host %q: want an address and names", line)
		}
		addr := host
		if fields[0] != model.HostGateway {
			if addr, err = netip.ParseAddr(fields[0]); err != nil {
				return nil, fmt.Errorf("--host %q: %w", line, err)
			}
		}
		list = append(list, sandbox.HostEntry{Addr: addr, Names: fields[1:]})
	}
	return list, nil
}
