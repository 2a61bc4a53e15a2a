package test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"github.com/moby/moby/client"
	"github.com/moby/moby/client/pkg/jsonmessage"
	"golang.org/x/sync/errgroup"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/dockerapi"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/localswarm"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/sandboxed"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/stackfile"
	"github.com/ovnd/ovnd/internal/disk/statedir"
)

// A testRun is one call of `ovnd test`.
type testRun struct {
	flags *testFlags
	c     *cli.CLI
	stack *stackfile.Stack // without services if there are no files

	swarm   *localswarm.Swarm // nil before setUp
	cache   string
	ports   localswarm.Ports
	nodes   []*localswarm.Node // the manager first
	manager *cli.CLI           // for commands to the manager
	docker  *client.Client     // nil until the manager runs

	machineDocker machineDocker
}

// setUp starts the swarm and its services, and returns the command.
func (r *testRun) setUp(ctx context.Context) (*sandboxed.TestCommand, error) {
	if err := r.createSwarm(); err != nil {
		return nil, err
	}
	if err := r.startManager(ctx); err != nil {
		return nil, err
	}
	var probing sync.WaitGroup
	defer probing.Wait()
	probing.Go(func() { r.machineDocker = r.probeDocker(ctx) })
	// The scheduler spreads tasks only over the nodes that have joined, so the command waits for all.
	group, groupCtx := errgroup.WithContext(ctx)
	group.Go(func() error { return r.loadArchives(groupCtx) })
	for _, worker := range r.nodes[1:] {
		group.Go(func() error { return r.join(groupCtx, worker) })
	}
	if err := group.Wait(); err != nil {
		return nil, err
	}
	if err := r.buildImages(ctx); err != nil {
		return nil, err
	}
	return r.deploy(ctx)
}

// createSwarm creates the directories, and chooses addresses and ports.
func (r *testRun) createSwarm() error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	if r.cache, err = openCache(r.c.Err); err != nil {
		return err
	}
	unpacked, err := recoverCache(r.c.Err, r.cache)
	if err != nil {
		return err
	}
	// The files of containers lie beside the layers, because the node tries overlay mounts on that file system.
	if r.swarm, err = localswarm.New(localswarm.Config{Self: self, Prefix: localswarm.TestPrefix, ImageParent: unpacked}); err != nil {
		return err
	}
	r.nodes, r.ports, err = r.swarm.RandomNodes(r.flags.nodes)
	return err
}

// nodeArgs returns the arguments of `up` for all nodes, and more.
func (r *testRun) nodeArgs(more ...string) []string {
	args := append(r.ports.NodeArgs(filepath.Join(r.cache, "images")), "--image-dir", r.swarm.ImageDir)
	if list := r.flags.egress.Text(); list != nil {
		args = append(args, "--test-egress="+*list)
	}
	if r.keepsPodNetwork() {
		args = append(args, "--test-pod-network")
	}
	if r.c.LogLevel != "info" {
		args = append(args, "--log-level", r.c.LogLevel)
	}
	return append(args, more...)
}

// keepsPodNetwork reports whether the command stays in the network namespace of a pod, where the job's databases may
// listen on localhost. It leaves that only if the user has asked for images, an allowlist or shared PIDs.
func (r *testRun) keepsPodNetwork() bool {
	hasImage := func(s stackfile.Service) bool { return !stackfile.IsProgram(s.Spec.TaskTemplate.ContainerSpec.Image) }
	return !r.flags.hasSharedPIDs && r.flags.egress.Text() == nil && len(r.flags.archives) == 0 && !slices.ContainsFunc(r.stack.Services, hasImage)
}

// cliFor returns the CLI for commands to a node.
func (r *testRun) cliFor(n *localswarm.Node) (*cli.CLI, error) {
	paths, err := statedir.Resolve(n.StateDir)
	if err != nil {
		return nil, err
	}
	return &cli.CLI{In: r.c.In, Out: r.c.Out, Err: r.c.Err, Host: paths.APIHost()}, nil
}

func (r *testRun) startManager(ctx context.Context) (err error) {
	manager := r.nodes[0]
	if r.manager, err = r.cliFor(manager); err != nil {
		return err
	}
	if err := manager.Start(ctx, "", r.nodeArgs(r.ports.ManagerArgs()...)...); err != nil {
		return err
	}
	r.docker, err = dockerapi.Client(r.manager)
	return err
}

func (r *testRun) join(ctx context.Context, worker *localswarm.Node) error {
	res, err := r.docker.SwarmInspect(ctx, client.SwarmInspectOptions{})
	if err != nil {
		return err
	}
	return worker.Start(ctx, res.Swarm.JoinTokens.Worker, r.nodeArgs(r.nodes[0].Addr.String())...)
}

func (r *testRun) loadArchives(ctx context.Context) error {
	for _, name := range r.flags.archives {
		loaded := make(chan error, 1)
		go func() { loaded <- r.loadArchive(ctx, name) }() // a read from a pipe outlasts ctx
		select {
		case err := <-loaded:
			if err != nil {
				return fmt.Errorf("--load %s: %s", name, cli.WithoutDaemon(err))
			}
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}

func (r *testRun) loadArchive(ctx context.Context, name string) error {
	archive := r.c.In
	if name != "-" {
		file, err := os.Open(name)
		if err != nil {
			return err
		}
		defer file.Close()
		archive = file
	} else if cli.TerminalFile(archive) != nil {
		return errors.New(`the standard input is a terminal: pipe "docker save IMAGE" into it`)
	}
	messages, err := r.docker.ImageLoad(ctx, struct{ io.Reader }{archive}, client.ImageLoadWithQuiet(true))
	if err != nil {
		return err
	}
	defer messages.Close() //nolint:errcheck // it was only read
	return jsonmessage.DisplayJSONMessagesStream(messages, r.c.Err, 0, false, nil)
}

// close removes the swarm. Its nodes are killed: nothing that they would save is needed.
func (r *testRun) close() error {
	if r.swarm == nil {
		return nil
	}
	if r.docker != nil {
		_ = r.docker.Close() // it only closes idle connections
	}
	return r.swarm.Close()
}
