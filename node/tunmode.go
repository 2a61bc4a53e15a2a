package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/moby/sys/mountinfo"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/proc/allowance"
	"github.com/ovnd/ovnd/node/config"
)

// checkTimeout is how long the attempt to create a sandbox may take. A node that gives up
// too early on a busy machine runs its tasks without TUN until its next start.
const checkTimeout = time.Minute

// chooseTUN decides whether tasks get TUN devices and namespaces. check returns an
// error if this machine allows no sandboxes.
func (n *Node) chooseTUN(check func(context.Context) error) (types.TUNState, error) {
	st, err := n.checkTUN(check)
	switch {
	case err != nil:
	case st.Sandboxes:
		n.log.Info("tasks run in sandboxes with TUN devices", "tun", st.Mode)
	case !n.needsSandboxes():
		n.log.Debug("tasks run without TUN", "tun", st.Mode, "reason", st.Reason)
	default:
		n.log.Warn("tasks run without TUN: they are ordinary processes and reach their networks by a proxy", "tun", st.Mode, "reason", st.Reason)
	}
	return st, err
}

// needsSandboxes reports whether their lack is worth a warning: not for a guest, whose commands say so when they need
// one, nor for a sidecar, nor if the user has turned them off.
func (n *Node) needsSandboxes() bool {
	isGuest := n.dirs != nil && n.isGuest()
	isSidecar := len(n.cfg.Services)+len(n.cfg.Sidecar.Forwards) > 0
	return !isGuest && !isSidecar && n.cfg.TUN != config.TUNNever
}

func (n *Node) checkTUN(check func(context.Context) error) (types.TUNState, error) {
	st := types.TUNState{Mode: cmp.Or(n.cfg.TUN, config.TUNAuto)}
	switch st.Mode {
	case config.TUNNever:
		st.Reason = "--tun never"
		return st, nil
	case config.TUNAuto, config.TUNRequire:
	default:
		return st, fmt.Errorf("--tun %q: want %s, %s or %s", st.Mode, config.TUNAuto, config.TUNRequire, config.TUNNever)
	}
	ctx, cancel := context.WithTimeout(context.Background(), checkTimeout)
	defer cancel()
	err := check(ctx)
	switch {
	case err == nil:
		st.Sandboxes = true
	case st.Mode == config.TUNRequire:
		return st, fmt.Errorf("--tun %s: this machine allows no sandboxes: %w", config.TUNRequire, err)
	default:
		st.Reason = err.Error()
	}
	return st, nil
}

// checkContainers determines whether the node can run container images, and whether they share its PID namespace. check
// runs a container, with or without a TUN device.
func (n *Node) checkContainers(check func(ctx context.Context, tun bool) error) {
	if n.tun.Sandboxes && !hasProcMounts() {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), checkTimeout)
	defer cancel()
	err := check(ctx, n.tun.Sandboxes)
	isMasked := errors.Is(err, allowance.ErrMaskedProc)
	switch {
	case err == nil:
		return
	case isMasked && n.cfg.SharedPIDs != allowance.ForNone:
		n.tun.SharedPIDs = true
		n.log.Warn("containers have no PID namespaces", "effect", allowance.SharedPIDs)
		return
	case isMasked && n.cfg.Test.Active():
		n.tun.NoContainers = err.Error() + ", and the option shared-pids is turned off"
	case isMasked:
		n.tun.NoContainers = allowance.NeedsConsent
	case n.cfg.Test.Active(): // each test has a new node
		n.tun.NoContainers = err.Error()
	default:
		n.tun.NoContainers = err.Error() + `. After that is fixed, restart the node with "ovnd down" and "ovnd up"`
	}
	n.tun.NoContainers += ". " + allowance.StillWorks
	if n.needsSandboxes() {
		n.log.Warn("this node cannot run container images", "reason", n.tun.NoContainers)
	}
}

// hasProcMounts reports whether mounts may cover parts of /proc. It is much faster than trying a container.
func hasProcMounts() bool {
	mounts, _ := mountinfo.GetMounts(nil) // none without /proc
	return slices.ContainsFunc(mounts, func(m *mountinfo.Info) bool {
		// Most machines have binfmt_misc, whose directory is empty.
		return strings.HasPrefix(m.Mountpoint, "/proc/") && m.Mountpoint != "/proc/sys/fs/binfmt_misc"
	})
}

// hasNamespaces reports whether the commands of `ovnd run` get sandboxes, with TUN devices or veth pairs.
func (n *Node) hasNamespaces() bool { return n.tun.Sandboxes || n.tun.NoContainers == "" }

// isolatesTest reports whether the command of `ovnd test` gets a sandbox.
func (n *Node) isolatesTest() bool {
	inPod := n.tun.SharedPIDs && !n.tun.Sandboxes
	return n.cfg.Test.Active() && n.hasNamespaces() && (!inPod || !n.cfg.Test.PodNetwork)
}

// engineLabels returns the user's labels for this node and its own.
func (n *Node) engineLabels() map[string]string {
	labels := maps.Clone(n.cfg.Labels)
	if labels == nil {
		labels = make(map[string]string)
	}
	for name := range n.cfg.Services {
		labels[config.LabelService+name] = "true"
	}
	if n.cfg.Ephemeral {
		labels[config.LabelEphemeral] = "true"
	}
	if count := len(n.cfg.PublishAddrs); count > 0 {
		labels[model.EngineLabelPublishAddrs] = strconv.Itoa(count)
	}
	labels[spec.LabelCgroup] = strings.Join(n.cgroup.Controllers(), ",")
	labels[config.LabelTUN] = strconv.FormatBool(n.tun.Sandboxes)
	labels[config.LabelContainers] = strconv.FormatBool(n.tun.NoContainers == "" && !n.cfg.SharedPIDs.RefusesTasks(n.tun.SharedPIDs))
	return labels
}
