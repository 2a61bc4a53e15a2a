package docker

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strings"
	"time"

	"github.com/moby/moby/api/types/jsonstream"
	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/client"
	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/rollout"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/stack"
)

// exitInterrupted is the status that a shell reports for a command that SIGINT has ended.
const exitInterrupted = 130

// A Waiter makes Docker's service commands wait by the judgement of package rollout. Docker's own wait never ends for
// tasks that fail or exit. So the commands run detached, and the Waiter then follows the services that they have changed.
type Waiter struct {
	c       *cli.CLI
	manager client.APIClient

	isRecording  bool
	lacksMonitor bool // an adopted command runs without --update-monitor
	changes      []change
}

// A change is a service that a command has created or updated.
type change struct {
	id    string
	name  string // empty for a new service
	watch *rollout.Watch
}

// asTyped returns the service's name if the user has typed it, also as NAME=REPLICAS, and otherwise its ID.
func (c change) asTyped(args []string) string {
	if c.name != "" && slices.ContainsFunc(args, func(arg string) bool { return strings.HasPrefix(arg+"=", c.name+"=") }) {
		return c.name
	}
	return c.id
}

// NewWaiter returns a Waiter for one command.
func NewWaiter(c *cli.CLI) *Waiter { return &Waiter{c: c} }

// Client returns the client that the adopted commands have to use.
func (w *Waiter) Client(api client.APIClient) client.APIClient {
	w.manager = api
	return recordingClient{api, w}
}

// Adopt replaces the wait of the subcommands of `service`.
func (w *Waiter) Adopt(service *cobra.Command) {
	for _, name := range []string{"create", "rollback", "scale", "update"} {
		cmd := cli.Find(service, name)
		run := cmd.RunE
		cmd.RunE = func(cmd *cobra.Command, args []string) error {
			detach, _ := cmd.Flags().GetBool("detach") // the flag exists
			w.isRecording, w.lacksMonitor = !detach, !cmd.Flags().Changed("update-monitor")
			if err := cmd.Flags().Set("detach", "true"); err != nil {
				return err
			}
			err := run(cmd, args) // `scale` may have changed some services in spite of an error
			return w.waitForAll(cmd, args, err)
		}
	}
}

// AdoptStack replaces the wait of `stack rm --detach=false`. Docker's own wait polls without a pause, and miscounts: it may
// end too soon, or never.
func (w *Waiter) AdoptStack(group *cobra.Command) {
	cmd := cli.Find(group, "rm")
	run := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, names []string) error {
		detach, _ := cmd.Flags().GetBool("detach") // the flag exists
		if err := cmd.Flags().Set("detach", "true"); err != nil {
			return err
		}
		err := run(cmd, names)
		for _, name := range names {
			if err == nil && !detach {
				err = stack.AwaitRemoval(cmd.Context(), w.c, w.manager, name)
			}
		}
		return err
	}
}

// waitForAll waits for each change in turn, and adds the failures to the command's own error.
func (w *Waiter) waitForAll(cmd *cobra.Command, args []string, own error) error {
	if len(w.changes) == 0 {
		return own
	}
	ctx, stop := signal.NotifyContext(cmd.Context(), os.Interrupt)
	defer stop()
	quiet, _ := cmd.Flags().GetBool("quiet") // false for a command without the flag
	var lines []string
	if own != nil {
		lines = append(lines, w.c.Explain(own))
	}
	for _, c := range w.changes {
		failure, err := w.waitFor(ctx, c, newProgress(w.c, c.asTyped(args), quiet))
		lines = append(lines, failure...)
		if ctx.Err() != nil {
			lines = append(lines, "Operation continuing in background.", fmt.Sprintf("Use `%s service ps %s` to check progress.", w.c.Program(), c.id))
			return cli.Exit(exitInterrupted, strings.Join(lines, "\n"))
		}
		if err != nil {
			lines = append(lines, w.c.Explain(err))
		}
	}
	if len(lines) == 0 {
		return nil
	}
	return cli.Exit(cli.ExitFailed, strings.Join(lines, "\n")) // an ordinary error is reworded, with the tasks' lines in it
}

// waitFor shows the progress of a service until it is ready, or returns the lines that say why it has failed.
func (w *Waiter) waitFor(ctx context.Context, c change, p *progress) (failure []string, err error) {
	source := rollout.Source{Manager: w.manager, Services: make(client.Filters).Add("id", c.id), Tasks: tasksOf(c.id)}
	var status rollout.Status
	shown := p.display(func(show func(jsonstream.Message) bool) { status, err = follow(ctx, source, c, p, show) })
	if err := errors.Join(err, shown); err != nil {
		return nil, err
	}
	if status.Phase == rollout.Ready {
		if status.Warning != "" {
			w.c.Warn([]string{fmt.Sprintf("service %s: %s", p.name, status.Warning)})
		}
		return nil, nil
	}
	failure = source.Report(ctx, p.name, "failed", status)
	if status.KeepsTrying && status.Up < status.Wanted {
		const advice = `The service exists and keeps trying to start its tasks: "%[1]s service ps %[2]s" shows them, and "%[1]s service rm %[2]s" removes the service`
		failure = append(failure, fmt.Sprintf(advice, w.c.Program(), p.name))
	}
	return failure, nil
}

// follow returns the status of a service once it is ready or has failed, or when show returns false.
func follow(ctx context.Context, source rollout.Source, c change, p *progress, show func(jsonstream.Message) bool) (rollout.Status, error) {
	var deadlock deadlockSearch
	for began := time.Now(); ; {
		seen, err := source.Look(ctx)
		if err != nil {
			return rollout.Status{}, err
		}
		if service := seen.Service(c.id); service != nil {
			p.name = service.Spec.Name
		}
		status := c.watch.Observe(seen, c.id, rollout.Peers{})
		for _, m := range p.messages(status, deadlock.advice(ctx, source.Manager, p.name, seen.Tasks[c.id])) {
			if !show(m) {
				return status, nil
			}
		}
		if status.Phase == rollout.Ready || status.Phase == rollout.Failed {
			return status, nil
		}
		if !rollout.Pause(ctx, time.Since(began)) {
			return status, context.Cause(ctx)
		}
	}
}

func tasksOf(serviceID string) client.Filters { return make(client.Filters).Add("service", serviceID) }

// A recordingClient tells a Waiter which services a command changes.
type recordingClient struct {
	client.APIClient
	w *Waiter
}

// ServiceCreate implements client.ServiceAPIClient.
func (r recordingClient) ServiceCreate(ctx context.Context, o client.ServiceCreateOptions) (client.ServiceCreateResult, error) {
	if r.hasDefaultMonitor(&o.Spec) {
		o.Spec.UpdateConfig.Monitor = 0
	}
	res, err := r.APIClient.ServiceCreate(ctx, o)
	if err == nil && r.w.isRecording {
		r.w.record(res.ID, "", nil, false)
	}
	return res, err
}

// ServiceUpdate implements client.ServiceAPIClient.
func (r recordingClient) ServiceUpdate(ctx context.Context, id string, o client.ServiceUpdateOptions) (client.ServiceUpdateResult, error) {
	if r.hasDefaultMonitor(&o.Spec) {
		stored, err := r.ServiceInspect(ctx, id, client.ServiceInspectOptions{})
		if err != nil {
			return client.ServiceUpdateResult{}, err
		}
		if stored.Service.Spec.UpdateConfig == nil {
			o.Spec.UpdateConfig.Monitor = 0
		}
	}
	if !r.w.isRecording {
		return r.APIClient.ServiceUpdate(ctx, id, o)
	}
	before, err := r.TaskList(ctx, client.TaskListOptions{Filters: tasksOf(id)})
	if err != nil {
		return client.ServiceUpdateResult{}, err
	}
	res, err := r.APIClient.ServiceUpdate(ctx, id, o)
	if err == nil {
		r.w.record(id, o.Spec.Name, before.Items, o.Rollback == "previous")
	}
	return res, err
}

// hasDefaultMonitor reports whether Docker's command may have filled in the monitor time, as it does beside any other
// option for updates. That time must not be stored, or it would pass for the user's. The manager has the same default.
func (r recordingClient) hasDefaultMonitor(spec *swarm.ServiceSpec) bool {
	return r.w.lacksMonitor && spec.UpdateConfig != nil && spec.UpdateConfig.Monitor == rollout.DefaultMonitor
}

func (w *Waiter) record(id, name string, before []swarm.Task, isRollback bool) {
	o := rollout.Options{Monitor: rollout.DefaultMonitor, MonitorAll: true, IsRollback: isRollback}
	w.changes = append(w.changes, change{id, name, rollout.NewWatch(before, o)})
}
