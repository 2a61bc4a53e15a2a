package cluster

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/moby/swarmkit/v2/agent/configs"
	"github.com/moby/swarmkit/v2/agent/exec"
	"github.com/moby/swarmkit/v2/agent/secrets"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/api/genericresource"
	"github.com/moby/swarmkit/v2/template"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/cluster/inspect"
	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/policy"
	"github.com/ovnd/ovnd/internal/tcp/listeners"
)

// An executor implements SwarmKit's exec.Executor: the agent describes and configures
// this node and runs its tasks through it.
type executor struct {
	c         *Cluster
	advertise netip.Addr
	drained   atomic.Bool // the node's availability is "drain"
	balancers balancerKeeper
}

// Describe returns this node's description for the managers. The agent calls it every
// 20 s and opens a new session if the result has changed.
func (e *executor) Describe(context.Context) (*swarmapi.NodeDescription, error) {
	d := e.c.nodeDescription()
	d.Engine = e.engine()
	d.Resources = &swarmapi.Resources{
		NanoCPUs:    int64(runtime.NumCPU()) * 1e9,
		MemoryBytes: totalMemory(),
	}
	d.Resources.Generic, _ = genericresource.Parse(e.c.cfg.Resources) // checked by New
	slices.SortFunc(d.Resources.Generic, func(a, b *swarmapi.GenericResource) int { return strings.Compare(a.String(), b.String()) })
	return d, nil
}

// engine returns the part of the description that has the node's features and warnings.
func (e *executor) engine() *swarmapi.EngineDescription {
	labels := maps.Clone(e.c.cfg.Labels)
	if labels == nil {
		labels = make(map[string]string)
	}
	labels[spec.LabelOvnd] = "true"
	labels[spec.LabelRules] = "true"
	labels[spec.LabelRulesVersion] = "2"
	labels[policy.EngineLabelEgress] = "true"
	labels[policy.EngineLabelAnyPublic] = "true"
	labels[policy.EngineLabelIPv6] = "true"
	labels[model.EngineLabelHostIP] = "true"
	labels[model.EngineLabelPortRanges] = "true"
	if e.advertise.IsLoopback() && labels[model.EngineLabelPublishAddrs] == "" {
		labels[model.EngineLabelPublishAddrs] = "2" // 127.0.0.1 and ::1
		if !slices.Contains(listeners.Localhost, e.advertise) {
			labels[model.EngineLabelPublishAddrs] = "3"
		}
	}
	labels[model.EngineLabelFixedAddr] = "true"
	labels[model.EngineLabelSlots] = "true"
	labels[model.EngineLabelKeyRotation] = "true"
	labels[model.EngineLabelGuestMoves] = "true"
	labels[model.EngineLabelKeyWait] = "true"
	labels[spec.LabelChannel] = "true"
	labels[inspect.LabelMoves] = "true"
	labels[spec.LabelAddr] = e.advertise.String()
	labels[spec.LabelPortStart] = strconv.Itoa(int(LowestPort()))
	if e.c.cfg.AnyPort {
		labels[spec.LabelPortStart] = "0"
	}
	labels[spec.LabelUlimits] = ownUlimits()
	setWarnings(labels, e.c.host.Warnings())
	engine := &swarmapi.EngineDescription{
		EngineVersion: e.c.cfg.EngineVersion,
		Labels:        labels,
		// The scheduler requires the plugins of a task's networks and log driver.
		Plugins: []swarmapi.PluginDescription{
			{Type: "Log", Name: "json-file"},
			{Type: "Log", Name: "local"},
			{Type: "Network", Name: spec.BridgeNetwork},
			{Type: "Network", Name: spec.HostNetwork},
			{Type: "Network", Name: spec.OverlayDriver},
		},
	}
	if diskWarning(labels) != "" && !e.c.isOnlyNode() {
		engine.Plugins = nil // see disks.go
	}
	return engine
}

// nodeDescription returns the node properties that a task's templates can use.
func (l *localNode) nodeDescription() *swarmapi.NodeDescription {
	return &swarmapi.NodeDescription{
		Hostname: l.cfg.Hostname,
		Platform: &swarmapi.Platform{Architecture: machine(), OS: runtime.GOOS},
	}
}

// Configure applies the addresses that the managers allocated to this node.
func (e *executor) Configure(_ context.Context, node *swarmapi.Node) error {
	e.drained.Store(node.Spec.Availability == swarmapi.NodeAvailabilityDrain)
	// In this order: diskReporter.report takes no lock, and uses the executor as soon as it sees a description.
	e.c.disk.executor.Store(e)
	e.c.disk.recorded.Store(node.Description.Copy())
	st := NodeState{NodeID: node.ID, DataPathPort: defaultDataPathPort}
	if p := node.VXLANUDPPort; p > 0 && p <= 0xffff {
		st.DataPathPort = uint16(p)
	}
	attached := node.Attachments
	if len(attached) == 0 && node.Attachment != nil { // from a manager before Docker 18.09
		attached = []*swarmapi.NetworkAttachment{node.Attachment}
	}
	for _, na := range attached {
		if na == nil || na.Network == nil || len(na.Addresses) == 0 {
			continue // not allocated yet: a later message contains it
		}
		nw, err := spec.NetworkFromAPI(na.Network)
		if err != nil {
			e.c.log.Warn("unsupported network", "error", err)
			continue
		}
		addrs, err := spec.PrefixesFromAPI(na.Addresses[:1])
		if err != nil {
			return err
		}
		st.LoadBalancers = append(st.LoadBalancers, LoadBalancer{Network: nw, Addr: addrs[0]})
	}

	e.c.mu.Lock()
	e.c.nodeState = st
	e.c.wakeLocked()
	r := e.c.runner
	e.c.mu.Unlock()
	if r != nil {
		r.configured(st.NodeID, st.DataPathPort, node.Role == swarmapi.NodeRoleManager || node.Spec.DesiredRole == swarmapi.NodeRoleManager)
	}
	e.balancers.configure(e.c, st)
	return nil
}

// SetNetworkBootstrapKeys receives the swarm's symmetric keys.
func (e *executor) SetNetworkBootstrapKeys(keys []*swarmapi.EncryptionKey) error {
	out := make([]Key, len(keys))
	for i, k := range keys {
		out[i] = Key{Subsystem: k.Subsystem, Tag: k.LamportTime, Key: append([]byte(nil), k.Key...)}
	}
	e.c.hooks.Keys(out)
	return nil
}

// Controller returns the controller of a new task. An error rejects the task. It must
// not block: the agent holds a lock.
func (e *executor) Controller(t *swarmapi.Task) (exec.Controller, error) {
	if attachment := t.Spec.GetAttachment(); attachment != nil {
		return &attachmentController{
			set:         e.c.attachments,
			task:        t.Copy(),
			containerID: attachment.ContainerID,
			// It started before the node restarted.
			restored: t.Status.State >= swarmapi.TaskStateStarting,
		}, nil
	}
	e.c.markIfStopped(t)
	t = t.Copy()
	task, err := spec.TaskFromAPI(t, e.c.nodeDescription())
	if err != nil {
		return nil, err
	}
	task.SpecVersion = specVersion(t.SpecVersion)
	tc := newTaskController(e, t, task)
	e.c.tasks.add(tc)
	if tc.ended.Load() {
		go tc.stopSurvivor()
	}
	return tc, nil
}

// machine returns the hardware name as Docker shows it (x86_64).
func machine() string {
	var u unix.Utsname
	if err := unix.Uname(&u); err != nil {
		return runtime.GOARCH
	}
	return unix.ByteSliceToString(u.Machine[:])
}

func totalMemory() int64 {
	var si unix.Sysinfo_t
	if err := unix.Sysinfo(&si); err != nil {
		return 0
	}
	return int64(si.Totalram * uint64(si.Unit))
}

// Secrets implements exec.SecretsProvider: the agent stores the secrets of this node's
// tasks there.
func (e *executor) Secrets() exec.SecretsManager { return e.c.secrets }

// Configs implements exec.ConfigsProvider.
func (e *executor) Configs() exec.ConfigsManager { return e.c.configs }

// taskDeps are the secrets and configs that one task may read.
type taskDeps struct {
	secrets exec.SecretGetter
	configs exec.ConfigGetter
}

// Secrets implements exec.DependencyGetter.
func (d taskDeps) Secrets() exec.SecretGetter { return d.secrets }

// Configs implements exec.DependencyGetter.
func (d taskDeps) Configs() exec.ConfigGetter { return d.configs }

// Volumes implements exec.DependencyGetter; package spec refuses cluster volumes.
func (d taskDeps) Volumes() exec.VolumeGetter { return nil }

// taskFiles returns a task's secrets and configs, with their templates expanded. It
// returns a temporary error if one has not arrived: after a restart of the node they
// come with the first message of a manager.
func (e *executor) taskFiles(t *swarmapi.Task) ([]model.TaskFile, error) {
	c := t.Spec.GetContainer()
	deps := taskDeps{secrets.Restrict(e.c.secrets, t), configs.Restrict(e.c.configs, t)}
	files := make([]model.TaskFile, 0, len(c.Secrets)+len(c.Configs))
	for _, ref := range c.Secrets {
		s, err := deps.secrets.Get(ref.SecretID)
		if err != nil {
			return nil, exec.MakeTemporary(err)
		}
		expanded, err := template.ExpandSecretSpec(s, e.c.nodeDescription(), t, deps)
		if err != nil {
			return nil, fmt.Errorf("secret %s: %w", ref.SecretName, err)
		}
		files = append(files, spec.FileFromAPI(spec.SecretsDir, ref.GetFile(), expanded.Data))
	}
	for _, ref := range c.Configs {
		config, err := deps.configs.Get(ref.ConfigID)
		if err != nil {
			return nil, exec.MakeTemporary(err)
		}
		expanded, _, err := template.ExpandConfigSpec(config, e.c.nodeDescription(), t, deps)
		if err != nil {
			return nil, fmt.Errorf("config %s: %w", ref.ConfigName, err)
		}
		files = append(files, spec.FileFromAPI("/", ref.GetFile(), expanded.Data))
	}
	return files, nil
}
