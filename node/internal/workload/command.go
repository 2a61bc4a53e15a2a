package workload

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ovnd/ovnd/internal/image"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox"
	rootfs "github.com/ovnd/ovnd/internal/sandbox/container"
	"github.com/ovnd/ovnd/internal/sandbox/container/confine"
)

// orphanTimeout is how long a task lives without its node: long enough for an upgrade or a
// slow restart. Meanwhile nothing answers at its address, which the swarm gives to no other
// task before this node has reported the end of this one.
const orphanTimeout = 5 * time.Minute

// testOrphanTimeout replaces it under `ovnd test`, whose nodes never come back.
const testOrphanTimeout = time.Second

// commandOf returns what the sandbox of a task runs. For an image it fetches and unpacks that.
func (r *Runner) commandOf(ctx context.Context, req *Request, bare bool) (*sandbox.Task, error) {
	spec := req.Spec
	cmd := &sandbox.Task{
		Ulimits: taskUlimits(spec), Sysctls: spec.Sysctls, TTY: spec.TTY, OpenStdin: spec.OpenStdin,
		Orphan: orphanTimeout, Log: r.files.logConfig(req.ID, spec.Log),
	}
	if r.cfg.Node.Test.Active() {
		cmd.Orphan = testOrphanTimeout
	}
	for _, f := range spec.Files {
		cmd.Files = append(cmd.Files, sandbox.File{Target: f.Target, Data: f.Data, Mode: f.Mode, UID: f.UID, GID: f.GID})
	}
	if !req.runsImage() {
		return cmd, r.useProgram(cmd, spec, bare)
	}
	o := req.Container
	if o == nil {
		img, err := r.cfg.Images.Fetch(ctx, spec)
		if err != nil {
			return nil, err
		}
		return cmd, r.useImage(ctx, cmd, req, img)
	}
	if o.Image == nil {
		cmd.Path, cmd.Args = sandbox.Waiter(spec.Name)
		cmd.Dir = "/"
		return cmd, nil
	}
	if err := r.useImage(ctx, cmd, req, o.Image); err != nil {
		return nil, err
	}
	cmd.Single, cmd.StdinOnce, cmd.Rows, cmd.Columns = true, o.StdinOnce, o.Rows, o.Columns
	root, rights := &cmd.Container.Root, &cmd.Container.Confinement
	root.ShmSize, root.HostIPC, root.NoShm = o.ShmSize, o.HostIPC, o.NoShm
	root.Step, root.OwnCgroup = o.Step, !o.HostCgroups
	rights.MaskedPaths, rights.ReadonlyPaths = o.MaskedPaths, o.ReadonlyPaths
	return cmd, nil
}

// useProgram makes cmd run a program of the machine.
func (r *Runner) useProgram(cmd *sandbox.Task, spec *model.Task, bare bool) (err error) {
	if cmd.Args, cmd.Path, err = r.program(spec); err != nil {
		return err
	}
	if len(spec.Program) == 0 {
		spec.StopSignal = cmp.Or(spec.StopSignal, programSignals[path.Base(spec.Command)])
	}
	if cmd.Env, cmd.Dir = taskEnv(spec, r.cfg.Node.Hostname), spec.Dir; cmd.Dir == "" {
		if cmd.Dir, err = r.files.emptyDir(); err != nil { // file servers serve their working directory, and / has the user's files
			return fmt.Errorf("create the task's working directory: %w", err)
		}
	}
	if bare {
		// A set-user-ID program would bring the dropped capabilities back.
		cmd.NoNewPrivileges = spec.NoNewPrivileges || len(spec.CapDrop) > 0
		return nil // its mounts are paths on themselves
	}
	for _, m := range spec.Mounts {
		mount := sandbox.Mount{Target: m.Target, ReadOnly: m.ReadOnly}
		if mount.Source, mount.Entry, err = r.cfg.Images.ReplaceSource(m); err != nil {
			return err
		}
		cmd.Mounts = append(cmd.Mounts, mount)
	}
	return nil
}

// useImage makes cmd run from an image, which supplies the options that req.Spec lacks.
func (r *Runner) useImage(ctx context.Context, cmd *sandbox.Task, req *Request, img *image.Image) error {
	spec := req.Spec
	if err := img.Runnable(); err != nil {
		return fmt.Errorf("%s: %w", spec.Image, err)
	}
	c := withImageDefaults(spec, img)
	spec.User, spec.Dir, spec.StopSignal, spec.Health = c.User, cmp.Or(c.WorkingDir, "/"), c.StopSignal, HealthSpec(c.Healthcheck)
	cmd.Args, cmd.Dir = slices.Concat(c.Entrypoint, c.Cmd), spec.Dir
	cmd.Env = containerEnv(spec, img, r.cfg.Node.Hostname)
	if len(cmd.Args) == 0 {
		return fmt.Errorf("image %s has no command: add one after the image name", spec.Image)
	}
	rights, err := Confinement(spec)
	if err != nil {
		return err
	}
	if req.owner() == ownerService {
		if err := r.useSlotVolumes(req.ID, spec, img); err != nil {
			return err
		}
	}
	if cmd.Container, err = r.cfg.Images.OpenRoot(ctx, req.ID, img, spec); err != nil {
		return err
	}
	cmd.Container.User, cmd.Container.Groups, cmd.Container.Confinement = spec.User, spec.Groups, rights
	cmd.Container.Root.OwnCgroup, cmd.Container.Root.NoProc = true, r.cfg.TUN.SharedPIDs
	cmd.Container.Root.SingleUse = req.Container == nil // a task of a service
	cmd.Container.Root.Users, err = emulationFor(req, cmd.Container, img)
	return err
}

// Confinement returns what the processes of a task from an image may do.
func Confinement(spec *model.Task) (rootfs.Confinement, error) {
	rights, err := confine.Docker(spec.CapAdd, spec.CapDrop)
	if err != nil {
		return rights, err
	}
	if spec.Unconfined {
		rights = confine.WithoutProfile(rights)
	}
	if spec.Seccomp != "" {
		if rights, err = confine.WithProfile(rights, spec.Seccomp); err != nil {
			return rights, err
		}
	}
	score, _ := OOMScore(spec.OOMScoreAdj) // a warning was given at creation
	rights.Attributes = rootfs.Attributes{NoNewPrivileges: spec.NoNewPrivileges, OOMScoreAdj: score, CPUs: spec.CPUs}
	rights.Init = spec.Init
	return rights, nil
}

// containerEnv returns the environment of a container: the image's, overridden by the
// service's.
func containerEnv(task *model.Task, img *image.Image, node string) []string {
	env := slices.Clone(img.Config.Config.Env)
	if task.ServiceName != "" {
		env = overrideEnv(env, identityEnv(task, node))
	}
	if task.TTY {
		env = append(env, "TERM=xterm")
	}
	return overrideEnv(env, task.Env)
}

// OOMScore returns the nearest value to --oom-score-adj that the node may give to a
// process: only root may go below its own.
func OOMScore(wanted int) (value int, warnings []string) {
	if wanted == 0 {
		return 0, nil
	}
	text, _ := os.ReadFile("/proc/self/oom_score_adj") // without it the value is 0
	own, _ := strconv.Atoi(strings.TrimSpace(string(text)))
	if wanted < own {
		return 0, []string{fmt.Sprintf("Only root may protect processes from the OOM killer: --oom-score-adj %d has no effect, the container has %d.", wanted, own)}
	}
	return wanted, nil
}

// overrideEnv sets variables in env. A name without a value removes the variable.
func overrideEnv(env, by []string) []string {
	for _, kv := range by {
		name, _, set := strings.Cut(kv, "=")
		env = slices.DeleteFunc(env, func(old string) bool { return strings.HasPrefix(old, name+"=") })
		if set {
			env = append(env, kv)
		}
	}
	return env
}

func taskUlimits(task *model.Task) []sandbox.Ulimit {
	list := make([]sandbox.Ulimit, 0, len(task.Ulimits))
	for _, u := range task.Ulimits {
		list = append(list, sandbox.Ulimit{Name: u.Name, Soft: u.Soft, Hard: u.Hard})
	}
	return list
}
