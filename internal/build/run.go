package build

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"

	"github.com/moby/buildkit/session/secrets"
	"github.com/moby/buildkit/solver/pb"

	"github.com/ovnd/ovnd/internal/build/worker"
	"github.com/ovnd/ovnd/internal/image/layers"
	"github.com/ovnd/ovnd/internal/model"
)

// ownTargets are the mounts of each sandbox.
var ownTargets = []string{"/dev", "/proc", "/sys", "/etc/hosts", "/etc/hostname", "/etc/resolv.conf"}

func checkRun(op *pb.ExecOp, platform *pb.Platform, inputs int) error {
	switch {
	case op.Meta == nil || len(op.Mounts) == 0 || op.Mounts[0].Dest != "/":
		return errors.New("a step has no command or no root")
	case platform != nil && (platform.OS != "linux" || platform.Architecture != runtime.GOARCH):
		return refuse("ovnd cannot RUN programs for %s/%s on linux/%s: give that stage --platform=$BUILDPLATFORM, or build on such a machine",
			platform.OS, platform.Architecture, runtime.GOARCH)
	case op.Security == pb.SecurityMode_INSECURE:
		return refuse("RUN --security=insecure is not supported")
	case len(op.CdiDevices) > 0:
		return refuse("RUN --device is not supported")
	}
	for _, m := range op.Mounts {
		if m.MountType == pb.MountType_SSH && !m.SSHOpt.GetOptional() {
			return refuse("RUN --mount=type=ssh is not supported: pass a key by --mount=type=secret")
		}
		if m.Input >= int64(inputs) {
			return errors.New("a mount of a step has no source")
		}
	}
	return nil
}

// run executes a RUN.
func (j *Job) run(o *operation, op *pb.ExecOp) (snapshot, error) {
	base, err := j.inStore(o.input(op.Mounts[0].Input))
	if err != nil {
		return snapshot{}, err
	}
	mounts, err := j.sumMounts(o, op.Mounts[1:])
	if err != nil {
		return snapshot{}, err
	}
	network := j.currentNetwork()
	if name := map[pb.NetMode]string{pb.NetMode_NONE: "none", pb.NetMode_HOST: "host"}[op.Network]; name != "" {
		network.Name = name
	}
	if network.Name == "host" && network.Egress != nil {
		return snapshot{}, refuse("--egress cannot be combined with the host's network: leave out --network=host")
	}
	if network.Name == "host" && !j.allowsHostNetwork() {
		return snapshot{}, refuse("RUN --network=host reaches the machine's own servers, so it needs your permission: add --allow network.host")
	}
	if o.noCache {
		if err := j.emptyCaches(mounts); err != nil {
			return snapshot{}, err
		}
	}
	return j.cached(o, base, runKey(op, base, mounts, network), func(layer io.Writer) error {
		step := &Step{
			Image: base.image(), Task: taskOf(op.Meta, o.meta.GetLinuxResources()), Network: network,
			Stdout: logWriter{o.vertex, Stdout}, Stderr: logWriter{o.vertex, Stderr},
		}
		release, err := j.addMounts(step, mounts)
		defer release()
		if err := errors.Join(err, j.addSecretVariables(step, op.Secretenv)); err != nil {
			return err
		}
		return j.runStep(step, base, op, layer)
	})
}

// runKey leaves out proxies, and the addresses of hosts, as BuildKit does. It has the list of allowed hosts, so that a
// step which needs another host fails in spite of the cache.
func runKey(op *pb.ExecOp, base snapshot, mounts []mount, network Network) string {
	op = op.CloneVT()
	op.Meta.ProxyEnv = nil
	for _, h := range op.Meta.ExtraHosts {
		h.IP = ""
	}
	sums := make([]string, len(mounts))
	for i, m := range mounts {
		sums[i] = m.sum.Digest
	}
	return keyOf(runKind(), base.diffs(), op, sums, network)
}

// runKind begins the keys of steps. Version 0.7 ran steps with the node's umask, so a node with another umask than 022
// must not use that version's entries.
var runKind = sync.OnceValue(func() string {
	if status, _ := os.ReadFile("/proc/self/status"); strings.Contains(string(status), "\nUmask:\t0022\n") {
		return "run"
	}
	return "run with umask 022"
})

// taskOf returns the command of a step, without its mounts.
func taskOf(meta *pb.Meta, limits *pb.LinuxResources) model.Task {
	t := model.Task{Program: meta.Args, Env: slices.Clone(meta.Env), Dir: meta.Cwd, User: meta.User, Hostname: cmp.Or(meta.Hostname, "buildkitsandbox")}
	p := meta.ProxyEnv
	for _, v := range [][2]string{
		{"http_proxy", p.GetHttpProxy()}, {"https_proxy", p.GetHttpsProxy()}, {"ftp_proxy", p.GetFtpProxy()}, {"no_proxy", p.GetNoProxy()}, {"all_proxy", p.GetAllProxy()},
	} {
		if v[1] != "" {
			t.Env = append(t.Env, v[0]+"="+v[1], strings.ToUpper(v[0])+"="+v[1])
		}
	}
	for _, h := range meta.ExtraHosts {
		t.Hosts = append(t.Hosts, strings.Replace(h.IP+" ", HostGateway+" ", model.HostGateway+" ", 1)+h.Host)
	}
	for _, u := range meta.Ulimit {
		t.Ulimits = append(t.Ulimits, model.Ulimit{Name: u.Name, Soft: u.Soft, Hard: u.Hard})
	}
	t.Limits = model.ResourceLimits{
		Memory: limits.GetMemory(), Swap: limits.GetMemorySwap(), Shares: int64(limits.GetCpuShares()),
		NanoCPUs: limits.GetCpuQuota() * 1e9 / int64(cmp.Or(limits.GetCpuPeriod(), 100_000)),
	}
	return t
}

func (j *Job) addSecretVariables(step *Step, variables []*pb.SecretEnv) error {
	for _, v := range variables {
		value, found, err := j.secret(v.ID, v.Optional)
		if err != nil {
			return err
		}
		if found {
			step.Task.Env = append(step.Task.Env, v.Name+"="+string(value))
		}
	}
	return nil
}

// secret asks the client for a secret.
func (j *Job) secret(id string, optional bool) (value []byte, found bool, err error) {
	err = secrets.ErrNotFound
	if j.client.Session != nil {
		caller, sessionErr := j.client.Session(j.ctx, "")
		if sessionErr != nil {
			return nil, false, sessionErr
		}
		value, err = secrets.GetSecret(j.ctx, caller, id)
	}
	switch {
	case !errors.Is(err, secrets.ErrNotFound):
		return value, err == nil, err
	case optional:
		return nil, false, nil
	}
	return nil, false, fmt.Errorf("secret %s: not found: add --secret id=%[1]s,src=FILE", id)
}

// runStep runs the command, and writes its changes as a layer.
func (j *Job) runStep(step *Step, base snapshot, op *pb.ExecOp, layer io.Writer) error {
	tree, err := j.treeOf(base)
	if err != nil {
		return err
	}
	w, err := j.takeWorker() // a new one starts meanwhile
	if err != nil {
		return err
	}
	j.putWorker(w)
	targets := slices.Clone(ownTargets)
	for _, m := range op.Mounts[1:] {
		targets = append(targets, m.Dest)
	}
	status, err := j.builder.cfg.Steps.Run(j.ctx, *step, func(dir string) error {
		return j.work(worker.Request{Layer: &worker.Layer{Stack: layers.Stack{Layers: tree.Layers, Dir: dir, Copy: j.copiesLayers()}, Targets: targets}}, layer)
	})
	exit := &ExitError{Command: strings.Join(op.Meta.Args, " "), Status: status}
	switch {
	case err != nil:
		return fmt.Errorf("process %q did not complete successfully: %w", exit.Command, err)
	case status == 0:
		return nil
	case step.Network.Egress != nil:
		return fmt.Errorf(`%w (the build has an allowlist: "ovnd flows --denied" shows what it has denied)`, exit)
	}
	return exit
}

// An ExitError says that the command of a step has failed.
type ExitError struct {
	Command string
	Status  int
}

func (e *ExitError) Error() string {
	return fmt.Sprintf("process %q did not complete successfully: exit code: %d", e.Command, e.Status)
}
