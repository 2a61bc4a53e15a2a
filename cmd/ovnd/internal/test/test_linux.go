package test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/connect"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/startup"
)

const (
	// maxTestNodes limits --nodes.
	maxTestNodes = 16
	// defaultTestTimeout leaves time to pull images.
	defaultTestTimeout = 5 * time.Minute
)

// testFlags are the flags of `test`.
type testFlags struct {
	files    []string
	profiles []string
	timeout  time.Duration
	archives []string
	nodes    int
	logs     string
	egress   connect.EgressFlag
	keepAPI  bool

	hasSharedPIDs bool // the environment or the configuration has a value for that option of nodes
}

// NewTestCommand returns `test`.
func NewTestCommand(c *cli.CLI) *cobra.Command {
	var f testFlags
	cmd := &cobra.Command{
		Use:   "test [OPTIONS] [--] COMMAND [ARG...]",
		Short: "Run a command with a temporary swarm",
		Long: `Start a temporary swarm, deploy the Compose files, run the command, and remove
everything. It neither needs nor changes your own node.

The command runs as with "ovnd run", under the name "test". OVND_HOST and
DOCKER_HOST lead to the swarm, for ovnd's commands, Compose and Testcontainers.
If the machine lacks docker, docker-compose or Docker's Compose plugin, ovnd
stands in for the missing program. These tools do not list the command as a
container. The command finds every published port at localhost. It keeps the
machine's HTTP proxy. Containers reach the command via host-gateway or the
network "host". Images stay in a cache, which parallel runs share.

The services of the -c files run in the swarm, and images with "build:" are
built. The command starts when every service is ready, or has ended with 0. It
is on all networks of the files, and finds services by name.

The exit status is the command's, or 125 if the swarm or a service does not
start. After a failure ovnd prints each service's state and last lines, and the
connections that failed.

--egress limits the command, builds, and the services and containers without
the label ovnd.egress. Except with "audit", the command then cannot reach the
swarm's API: Compose, Testcontainers and "ovnd fault" need --keep-api.`,
		Example: `  ovnd test -- make integration
  ovnd test -c compose.yml -- go test ./...
  ovnd test -c compose.yml --nodes 3 --logs artifacts -- pytest
  ovnd test -c compose.yml --egress '' -- go test ./...
  ovnd test --load app.tar -- mvn verify`,
		Args: cli.SomeArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			up, _, _ := cmd.Root().Find([]string{"up"}) // it exists
			source, _ := startup.Configured(up.Flags(), "shared-pids")
			f.hasSharedPIDs = source != ""
			return f.run(cmd.Context(), c, args)
		},
	}
	flags := cmd.Flags()
	flags.SetInterspersed(false) // what follows the command is the command's
	flags.StringArrayVarP(&f.files, "compose-file", "c", nil, `Path of a Compose file, or "-" for the standard input; repeat for files that override it`)
	_ = cmd.MarkFlagFilename("compose-file", "yaml", "yml") // the flag exists
	flags.StringSliceVar(&f.profiles, "profile", nil, "Also start the services of a profile; repeat for more (env COMPOSE_PROFILES)")
	flags.DurationVar(&f.timeout, "timeout", defaultTestTimeout, "Time in which the services have to be ready; 0 for no limit")
	flags.StringArrayVar(&f.archives, "load", nil, `Load the images of a tar archive first, or "-" for the standard input; repeat for more`)
	flags.IntVar(&f.nodes, "nodes", 1, "Number of nodes: the manager node1, and the workers node2 and so on")
	flags.StringVar(&f.logs, "logs", "", "Directory in which to keep the logs of services, containers and nodes, and the flows")
	f.egress.Register(flags)
	flags.BoolVar(&f.keepAPI, "keep-api", false, "Keep the node's API and other sockets visible under --egress; the command can then bypass the allowlist")
	return cmd
}

// check refuses bad input before anything is started.
func (f *testFlags) check(c *cli.CLI) error {
	fromInput := 0
	for _, name := range slices.Concat(f.archives, f.files) {
		if name == "-" {
			fromInput++
		}
	}
	switch {
	case c.Host != "", c.StateDir != "":
		return errors.New(`"ovnd test" starts a swarm of its own: leave --host and --state-dir out`)
	case f.nodes < 1, f.nodes > maxTestNodes:
		return fmt.Errorf("--nodes %d: want 1 to %d", f.nodes, maxTestNodes)
	case fromInput > 1:
		return errors.New(`only one --load or --compose-file can read the standard input ("-")`)
	case f.timeout < 0:
		return fmt.Errorf("--timeout %v: want a time such as 2m, or 0 for no limit", f.timeout)
	case len(f.profiles) > 0 && len(f.files) == 0:
		return errors.New("--profile needs a Compose file: add --compose-file")
	}
	for _, name := range f.archives {
		if _, err := os.Stat(name); err != nil && name != "-" {
			return fmt.Errorf("--load: %w", err)
		}
	}
	return nil
}

// run is `ovnd test`.
func (f *testFlags) run(ctx context.Context, c *cli.CLI, args []string) error {
	if err := f.check(c); err != nil {
		return testFailure(err)
	}
	if err := checkCommand(args[0]); err != nil {
		return err
	}
	r := &testRun{flags: f, c: c}
	if err := r.readFiles(); err != nil {
		return testFailure(err)
	}
	if f.logs != "" {
		if err := os.MkdirAll(f.logs, 0o777); err != nil {
			return testFailure(fmt.Errorf("--logs: %w", err))
		}
	}
	code, err := r.setUpAndRun(ctx, args)
	err = errors.Join(err, r.close())
	if err != nil {
		return cli.Exit(cmp.Or(code, cli.ExitOwnFailure), "ovnd test: "+cli.WithoutDaemon(err))
	}
	return cli.ExitWith(code)
}

func testFailure(err error) error { return cli.Exit(cli.ExitOwnFailure, "ovnd test: "+err.Error()) }

// checkCommand refuses a command that is not in the PATH. One with a path may be made by a service.
func checkCommand(name string) error {
	if slices.Contains(linkNames, name) {
		return nil
	}
	if _, err := exec.LookPath(name); errors.Is(err, exec.ErrNotFound) && !strings.Contains(name, "/") {
		return cli.Exit(cli.ExitNotFound, "ovnd test: "+err.Error())
	}
	return nil
}

// A signalError is the cause of an interrupted set-up.
type signalError struct{ signal syscall.Signal }

func (e signalError) Error() string {
	return "stopped before the command started: " + e.signal.String()
}

// untilSignal returns a context that ends with a signalError. After stop the signals are the command's. One that
// comes just before or after the command kills this process, and the swarm's guard cleans up.
func untilSignal(ctx context.Context) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	signals := make(chan os.Signal, 1)
	for _, s := range cli.StopSignals {
		if !signal.Ignored(s) { // as by nohup
			signal.Notify(signals, s)
		}
	}
	go func() {
		if s, received := <-signals; received {
			cancel(signalError{s.(syscall.Signal)})
		}
		cancel(nil)
	}()
	return ctx, func() {
		signal.Stop(signals)
		close(signals)
		<-ctx.Done()
	}
}

// setUpAndRun returns the exit status. An error has not been printed yet.
func (r *testRun) setUpAndRun(ctx context.Context, args []string) (code int, err error) {
	setup, stop := untilSignal(ctx)
	command, err := r.setUp(setup)
	if err == nil {
		err = r.linkPrograms()
	}
	stop()
	if interrupted, ok := errors.AsType[signalError](context.Cause(setup)); ok {
		return 128 + int(interrupted.signal), errors.Join(interrupted, r.saveLogs(ctx))
	}
	if err != nil {
		r.printDenied(ctx)
		return cli.ExitOwnFailure, errors.Join(err, r.saveLogs(ctx))
	}
	for _, name := range foreignVariables {
		_ = os.Unsetenv(name) // the name is valid
	}
	if r.flags.keepAPI {
		command.KeepSockets()
	}
	code, err = command.Run(ctx, r.commandEnv(), r.swarmNames(), args)
	if err == nil {
		r.report(ctx, code)
	}
	r.printDenied(ctx)
	if r.flags.egress.Value().Audited && err == nil {
		r.printAudit(ctx, command.Unlisted())
	}
	return code, errors.Join(err, r.saveLogs(ctx))
}

// foreignVariables would lead Docker's clients to another engine, or make them use TLS.
var foreignVariables = []string{"DOCKER_CONTEXT", "DOCKER_TLS", "DOCKER_TLS_VERIFY", "DOCKER_CERT_PATH"}

// commandEnv returns the variables that lead the command to the swarm.
func (r *testRun) commandEnv() []string {
	return []string{
		"OVND_HOST=" + r.manager.Host, "OVND_STATE_DIR=" + r.nodes[0].StateDir, "DOCKER_HOST=" + r.manager.Host,
		// Testcontainers needs no reaper, whose image would come from a registry: the swarm is removed anyway.
		"TESTCONTAINERS_RYUK_DISABLED=true",
		"TESTCONTAINERS_HOST_OVERRIDE=localhost", // also if this machine is a container
		"TESTCONTAINERS_DOCKER_SOCKET_OVERRIDE=/var/run/docker.sock",
		r.swarm.Mark(),
	}
}

// swarmNames returns the names by which the command reaches the services. NO_PROXY includes the names below them,
// such as tasks.SERVICE and SERVICE.NETWORK.
func (r *testRun) swarmNames() (names []string) {
	for _, n := range r.stack.Networks {
		names = append(names, n.Name)
	}
	for _, s := range r.stack.Services {
		names = append(names, s.Spec.Name, s.Spec.TaskTemplate.ContainerSpec.Hostname)
		for _, n := range s.Spec.TaskTemplate.Networks {
			names = append(names, n.Aliases...)
		}
	}
	slices.Sort(names)
	return slices.DeleteFunc(slices.Compact(names), func(name string) bool { return name == "" || strings.Contains(name, "{{") })
}
