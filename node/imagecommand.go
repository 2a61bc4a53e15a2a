package node

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/ovnd/ovnd/cluster"
	"github.com/ovnd/ovnd/image"
	"github.com/ovnd/ovnd/sandbox"
	"github.com/ovnd/ovnd/sandbox/container"
	"github.com/ovnd/ovnd/sandbox/container/confine"
)

// prepareImage fetches the task's image if the node lacks it, and configures cmd to run from
// it. The image's configuration supplies what the service does not set. After an error the
// image is not in use.
func (t *taskRunner) prepareImage(ctx context.Context, id string, task *cluster.Task, cmd *sandbox.Task) (err error) {
	defer func() {
		if err != nil {
			t.images.RemoveFiles(id)
		}
	}()
	img, err := t.images.Fetch(ctx, task)
	if err != nil {
		return err
	}
	return t.prepareFrom(ctx, id, img, task, cmd)
}

// prepareFrom is like prepareImage, for an image that the node has.
func (t *taskRunner) prepareFrom(ctx context.Context, id string, img *image.Image, task *cluster.Task, cmd *sandbox.Task) error {
	if err := img.Runnable(); err != nil {
		return fmt.Errorf("%s: %w", task.Image, err)
	}
	applyConfig(task, img)
	argv := commandLine(task, img)
	if len(argv) == 0 {
		return fmt.Errorf("image %s names no command: give one behind it", task.Image)
	}
	confinement, err := confine.Docker(task.CapAdd, task.CapDrop)
	if err != nil {
		return err
	}
	if task.Unconfined {
		confinement = confine.WithoutProfile(confinement)
	}
	if task.Seccomp != "" {
		if confinement, err = confine.WithProfile(confinement, task.Seccomp); err != nil {
			return err
		}
	}
	score, _ := oomScore(task.OOMScoreAdj) // the node's own may have changed
	confinement.Attributes = container.Attributes{NoNewPrivileges: task.NoNewPrivileges, OOMScoreAdj: score, CPUs: task.CPUs}
	confinement.Init = task.Init
	c, err := t.images.OpenRoot(ctx, id, img, task)
	if err != nil {
		return err
	}
	c.User, c.Groups, c.Confinement = task.User, task.Groups, confinement
	cmd.Path, cmd.Args, cmd.Env, cmd.Dir, cmd.Mounts, cmd.Container = "", argv, containerEnv(task, img), task.Dir, nil, c
	return nil
}

// applyConfig sets the options that the service leaves to the image.
func applyConfig(task *cluster.Task, img *image.Image) {
	c := &img.Config.Config
	task.User = cmp.Or(task.User, c.User)
	task.Dir = cmp.Or(task.Dir, c.WorkingDir, "/")
	task.StopSignal = cmp.Or(task.StopSignal, c.StopSignal)
	if h := c.Healthcheck; task.Health == nil && h != nil && len(h.Test) > 0 {
		task.Health = &cluster.HealthConfig{Test: h.Test, Interval: h.Interval, Timeout: h.Timeout, StartPeriod: h.StartPeriod, StartInterval: img.StartInterval, Retries: h.Retries}
	}
}

// commandLine returns a task's command line by Docker's rules: a command of the service
// replaces entry point and arguments; arguments alone replace only the image's
// arguments.
func commandLine(task *cluster.Task, img *image.Image) []string {
	c := &img.Config.Config
	switch {
	case len(task.Program) > 0:
		return slices.Concat(task.Program, task.Args)
	case len(task.Args) > 0:
		return slices.Concat(c.Entrypoint, task.Args)
	}
	return slices.Concat(c.Entrypoint, c.Cmd)
}

// containerEnv returns the environment of a container: the image's, overridden by the
// service's. A name without a value removes the variable.
func containerEnv(task *cluster.Task, img *image.Image) []string {
	env := slices.Clone(img.Config.Config.Env)
	if task.TTY {
		env = append(env, "TERM=xterm")
	}
	for _, kv := range task.Env {
		name, _, set := strings.Cut(kv, "=")
		env = slices.DeleteFunc(env, func(old string) bool { return strings.HasPrefix(old, name+"=") })
		if set {
			env = append(env, kv)
		}
	}
	return env
}

// oomScore returns the nearest value to --oom-score-adj that the node may give to a
// process: only root may go below its own.
func oomScore(wanted int) (value int, warnings []string) {
	if wanted == 0 {
		return 0, nil
	}
	text, _ := os.ReadFile("/proc/self/oom_score_adj") // without it the value is 0
	own, _ := strconv.Atoi(strings.TrimSpace(string(text)))
	if wanted < own {
		return 0, []string{fmt.Sprintf("Only root may protect processes from the kernel when memory is short: --oom-score-adj %d has no effect, the container has %d.", wanted, own)}
	}
	return wanted, nil
}
