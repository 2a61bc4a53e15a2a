package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"

	"github.com/moby/moby/api/types/network"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/build"
	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/policy"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/internal/sandbox/container"
	"github.com/ovnd/ovnd/internal/sandbox/container/confine"
	"github.com/ovnd/ovnd/node/internal/images"
	"github.com/ovnd/ovnd/node/internal/workload"
)

// This file runs the steps of builds as tasks of the node. Like containers they have networks, limits and
// allowed hosts, but no client sees them, and a restarted node ends them.

// buildSteps implements [build.Steps].
type buildSteps struct {
	Runner *workload.Runner
	Images *images.Images
	// NeedSwarm starts a swarm unless the node has one, because tasks use its networks.
	NeedSwarm func() error
}

// Run implements [build.Steps].
func (s buildSteps) Run(ctx context.Context, step build.Step, collect func(dir string) error) (exitStatus int, err error) {
	req := newRequest(step.Task, step.Network, &workload.ContainerOptions{
		Image: step.Image, Step: &container.Step{Sources: step.Sources}, ShmSize: step.ShmSize,
		MaskedPaths: confine.MaskedPaths(), ReadonlyPaths: confine.ReadonlyPaths(),
	})
	defer s.removeFiles(req)
	console, copied, err := newConsole(step.Stdout, step.Stderr)
	if err != nil {
		return 0, err
	}
	t, err := s.start(ctx, req, console)
	console.Stdout.Close() // the shim has its own
	console.Stderr.Close()
	if err != nil {
		copied()
		return 0, err
	}
	exit, err := t.Wait(ctx)
	stop(t)
	copied()
	switch {
	case err != nil:
		return 0, err
	case exit.Error != "":
		return 0, errors.New(exit.Error)
	case exit.Code != 0 && exit.OOMKilled:
		return 0, errors.New("it has exceeded its memory limit")
	case exit.Code != 0:
		return exit.Code, nil
	}
	return 0, collect(s.Images.FilesDir(req.ID))
}

// newRequest returns the request for a task on a build's network.
func newRequest(task model.Task, on build.Network, options *workload.ContainerOptions) workload.Request {
	req := workload.Request{ID: model.NewID(), Spec: &task, Container: options}
	task.ID, task.Name, task.Image = req.ID, "build-"+req.ID[:12], "of a build"
	switch name := cmp.Or(on.Name, network.NetworkBridge); name {
	case network.NetworkHost, network.NetworkNone:
		options.NoNetwork, task.HostNetwork = true, name == network.NetworkHost
	default:
		req.Networks = []workload.Network{{Target: name}}
	}
	if on.Egress != nil {
		egress, _ := policy.ParseEgress(*on.Egress) // the job has checked it
		task.Labels = map[string]string{label.Egress.Key: egress.Hosts, label.Audit.Key: fmt.Sprint(egress.Audited)}
	}
	return req
}

// start returns a task whose command runs. console may be nil.
func (s buildSteps) start(ctx context.Context, req workload.Request, console *sandbox.Console) (*workload.Task, error) {
	if err := s.NeedSwarm(); err != nil {
		return nil, err
	}
	t, err := s.Runner.Prepare(ctx, req)
	if err != nil {
		return nil, err
	}
	if err := t.Start(context.WithoutCancel(ctx), console); err != nil { // a half-started shim would keep its files open
		t.Abort()
		return nil, errors.Join(err, t.Remove())
	}
	return t, nil
}

// stop ends a task if it still runs, and removes it.
func stop(t *workload.Task) {
	select {
	case <-t.Ended():
	default:
		if t.Kill(context.Background(), unix.SIGKILL) != nil {
			t.Abort()
		}
	}
	_ = t.Remove() // the node's next start removes a leftover
}

func (s buildSteps) removeFiles(req workload.Request) {
	_ = s.Runner.RemoveFiles(req.ID, req.Spec.Log) // the node's next start removes a leftover
}

// newConsole returns pipes to two writers. copied waits until all their write ends are closed.
func newConsole(stdout, stderr io.Writer) (console *sandbox.Console, copied func(), err error) {
	var ends [2]*os.File
	var copies sync.WaitGroup
	for i, to := range []io.Writer{stdout, stderr} {
		r, w, err := os.Pipe()
		if err != nil {
			ends[0].Close() // also if it is nil
			return nil, nil, err
		}
		ends[i] = w
		copies.Go(func() {
			defer r.Close()
			_, _ = io.Copy(to, r) // neither fails
		})
	}
	return &sandbox.Console{Stdout: ends[0], Stderr: ends[1]}, copies.Wait, nil
}
