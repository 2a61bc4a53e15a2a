package stack

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/client"
	"golang.org/x/sync/errgroup"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/dockerapi"
)

// LogOptions select lines of logs, as for `service logs`.
type LogOptions struct {
	Follow, Timestamps bool
	Since, Tail        string
}

// Logs writes the logs of a stack's services, or of those that are named, with the task's name before each line.
func Logs(ctx context.Context, api client.APIClient, w io.Writer, stack string, names []string, o LogOptions) error {
	services, err := findServices(ctx, api, stack, names)
	if err != nil {
		return err
	}
	printer := &logPrinter{api: api, options: o, stack: stack, w: w}
	group, ctx := errgroup.WithContext(ctx)
	if !o.Follow {
		group.SetLimit(1) // one service after the other
	}
	for _, s := range services {
		printer.width = max(printer.width, len(printer.shortName(&s)+".1"))
	}
	incomplete := make([]error, len(services)) // a dead node or a removed service does not end the other logs
	for i, s := range services {
		group.Go(func() error {
			log, err := api.ServiceLogs(ctx, s.ID, client.ServiceLogsOptions{
				ShowStdout: true, ShowStderr: true, Timestamps: true, Details: true, Follow: o.Follow, Since: o.Since, Tail: o.Tail,
			})
			if err == nil {
				incomplete[i] = printer.print(ctx, &s, log)
			}
			return err
		})
	}
	if err := group.Wait(); err != nil {
		return err
	}
	return errors.Join(slices.CompactFunc(incomplete, func(a, b error) bool { return fmt.Sprint(a) == fmt.Sprint(b) })...)
}

// findServices returns a stack's services, sorted. names, with or without the stack's prefix, selects some.
func findServices(ctx context.Context, api client.APIClient, stack string, names []string) ([]swarm.Service, error) {
	list, err := api.ServiceList(ctx, client.ServiceListOptions{Filters: ofStack(stack)})
	if err != nil {
		return nil, err
	}
	if len(list.Items) == 0 {
		return nil, fmt.Errorf(`nothing found in stack: %s: "ovnd stack ls" lists the stacks`, stack)
	}
	short := func(name string) string { return strings.TrimPrefix(name, stack+"_") }
	known := make([]string, len(list.Items))
	for i, s := range list.Items {
		known[i] = short(s.Spec.Name)
	}
	selected := make(map[string]bool)
	for _, name := range names {
		if !slices.Contains(known, short(name)) {
			return nil, fmt.Errorf("stack %s has no service %s%s", stack, name, cli.Suggest(name, "", known))
		}
		selected[short(name)] = true
	}
	slices.SortFunc(list.Items, func(a, b swarm.Service) int { return cmp.Compare(a.Spec.Name, b.Spec.Name) })
	return slices.DeleteFunc(list.Items, func(s swarm.Service) bool { return len(names) > 0 && !selected[short(s.Spec.Name)] }), nil
}

// A logPrinter merges the logs of services.
type logPrinter struct {
	api     client.APIClient
	options LogOptions
	stack   string
	width   int // of the names

	mu sync.Mutex
	w  io.Writer
}

// cutLogPrefix splits off what a manager puts before a line: its time, and details with the task's ID.
func cutLogPrefix(line string) (stamp, taskID, text string, ok bool) {
	stamp, rest, _ := strings.Cut(line, " ")
	details, text, hasText := strings.Cut(rest, " ")
	_, taskID, hasTask := strings.CutLast(details, "com.docker.swarm.task.id=")
	taskID, _, _ = strings.Cut(taskID, ",")
	return stamp, taskID, text, hasText && hasTask
}

func (p *logPrinter) shortName(s *swarm.Service) string {
	return strings.TrimPrefix(s.Spec.Name, p.stack+"_")
}

func (p *logPrinter) print(ctx context.Context, s *swarm.Service, log io.ReadCloser) error {
	name, names := p.shortName(s), make(map[string]string) // by task ID
	return dockerapi.EachLine(log, s.Spec.TaskTemplate.ContainerSpec, func(line string) error {
		var stamp string
		if at, taskID, text, ok := cutLogPrefix(line); ok { // the rest of a long line has none
			if names[taskID] == "" {
				names[taskID] = p.taskName(ctx, s, taskID)
			}
			name, line = names[taskID], text
			if p.options.Timestamps {
				stamp = at + " "
			}
		}
		p.mu.Lock()
		defer p.mu.Unlock()
		_, err := fmt.Fprintf(p.w, "%s%-*s | %s\n", stamp, p.width, name, line)
		return err
	})
}

// taskName returns a name such as "web.2". For a global service it has the beginning of the node's ID.
func (p *logPrinter) taskName(ctx context.Context, s *swarm.Service, id string) string {
	const nodeDigits = 6
	res, err := p.api.TaskInspect(ctx, id, client.TaskInspectOptions{})
	switch t := res.Task; {
	case err != nil: // the task has just been removed
		return p.shortName(s)
	case s.Spec.Mode.Global != nil, s.Spec.Mode.GlobalJob != nil:
		return p.shortName(s) + "." + t.NodeID[:min(len(t.NodeID), nodeDigits)]
	}
	return p.shortName(s) + "." + strconv.Itoa(res.Task.Slot)
}
