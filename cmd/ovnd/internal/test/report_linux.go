package test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/moby/moby/api/pkg/stdcopy"
	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/client"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/localswarm"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/observe"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/rollout"
)

const (
	// reportLines is the number of last lines that a report has of each log.
	reportLines = "10"
	// reportTimeout limits a report, and saveTimeout the saving of all logs.
	reportTimeout = 10 * time.Second
	saveTimeout   = time.Minute
)

// A logSource is a service, or a container that the command has started.
type logSource struct {
	kind, name, state string
	tty               bool
	failed            failedTask // of a service; zero if it has none
	open              func(ctx context.Context, tail string) (io.ReadCloser, error)
}

// copyTo writes the last lines of the log, or "all".
func (s logSource) copyTo(ctx context.Context, w io.Writer, tail string) error {
	log, err := s.open(ctx, tail)
	if err != nil {
		return err
	}
	defer log.Close() //nolint:errcheck // it was only read
	if s.tty {
		_, err = io.Copy(w, log)
	} else {
		_, err = stdcopy.StdCopy(w, w, log)
	}
	return err
}

// logSources returns the services and containers, sorted by name.
func (r *testRun) logSources(ctx context.Context) ([]logSource, error) {
	services, err := r.serviceSources(ctx)
	if err != nil {
		return nil, err
	}
	containers, err := r.containerSources(ctx)
	return sortedByName(append(services, containers...)), err
}

func sortedByName(sources []logSource) []logSource {
	slices.SortFunc(sources, func(a, b logSource) int { return strings.Compare(a.name, b.name) })
	return sources
}

func (r *testRun) serviceSources(ctx context.Context) (sources []logSource, err error) {
	services, err := r.docker.ServiceList(ctx, client.ServiceListOptions{})
	if err != nil {
		return nil, err
	}
	tasks, err := r.docker.TaskList(ctx, client.TaskListOptions{})
	if err != nil {
		return nil, err
	}
	failed := r.failedTasks(ctx, tasks.Items)
	for _, s := range services.Items {
		spec := s.Spec.TaskTemplate.ContainerSpec
		sources = append(sources, logSource{
			kind: "service", name: s.Spec.Name, state: stateOf(s.ID, tasks.Items), tty: spec != nil && spec.TTY, failed: failed[s.ID],
			open: func(ctx context.Context, tail string) (io.ReadCloser, error) {
				return r.docker.ServiceLogs(ctx, s.ID, client.ServiceLogsOptions{ShowStdout: true, ShowStderr: true, Tail: tail, Timestamps: tail == "all"})
			},
		})
	}
	return sources, nil
}

func (r *testRun) containerSources(ctx context.Context) (sources []logSource, err error) {
	containers, err := r.docker.ContainerList(ctx, client.ContainerListOptions{All: true})
	for _, c := range containers.Items {
		name := strings.TrimPrefix(c.Names[0], "/")
		if _, isTask := c.Labels["com.docker.swarm.task.id"]; isTask {
			continue
		}
		res, err := r.docker.ContainerInspect(ctx, c.ID, client.ContainerInspectOptions{})
		if err != nil {
			continue // it has just been removed
		}
		sources = append(sources, logSource{
			kind: "container", name: name, state: c.Status, tty: res.Container.Config.Tty,
			open: func(ctx context.Context, tail string) (io.ReadCloser, error) {
				return r.docker.ContainerLogs(ctx, c.ID, client.ContainerLogsOptions{ShowStdout: true, ShowStderr: true, Tail: tail, Timestamps: tail == "all"})
			},
		})
	}
	return sources, err
}

// stateOf counts a service's tasks by state, as in "2 running, 1 failed (task: non-zero exit (3))".
func stateOf(serviceID string, tasks []swarm.Task) string {
	counts := make(map[string]int)
	for _, t := range tasks {
		if t.ServiceID != serviceID {
			continue
		}
		state := string(t.Status.State)
		if t.Status.Err != "" {
			state += " (" + t.Status.Err + ")"
		}
		counts[state]++
	}
	if len(counts) == 0 {
		return "no tasks"
	}
	var states []string
	for state, count := range counts {
		states = append(states, fmt.Sprint(count, " ", state))
	}
	slices.Sort(states)
	return strings.Join(states, ", ")
}

// report prints what helps to understand a failed command: states, last lines and failed connections. After a
// success it prints only the services that have failed, and the packets that ovnd could not carry.
func (r *testRun) report(ctx context.Context, code int) {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	defer r.warnUnsupported(ctx)
	if code == 0 {
		r.warnFailed(ctx)
		return
	}
	w := r.c.Err
	fmt.Fprintf(w, "ovnd test: the command ended with status %d\n", code)
	sources, err := r.logSources(ctx)
	for _, s := range sources {
		var log bytes.Buffer
		err = errors.Join(err, s.copyTo(ctx, &log, reportLines))
		fmt.Fprintf(w, "%s %s: %s\n", s.kind, s.name, s.state)
		for line := range strings.Lines(log.String()) {
			fmt.Fprintf(w, "  | %s\n", strings.TrimRight(line, "\r\n"))
		}
		printLines(w, rollout.FailedCheck(s.failed.state))
	}
	flows, flowErr := r.flows(ctx)
	flows = slices.DeleteFunc(flows, func(f types.Flow) bool { return f.Verdict == types.VerdictOK })
	if len(flows) > 0 {
		fmt.Fprintln(w, "Connections that failed:")
		flowErr = observe.PrintFlows(w, flows)
	}
	if err = errors.Join(err, flowErr); err != nil {
		fmt.Fprintln(w, "WARNING: this report is incomplete:", err)
	}
}

// warnUnsupported prints the warnings of all nodes about packets that ovnd cannot carry, and outside addresses that its subnets hide.
func (r *testRun) warnUnsupported(ctx context.Context) {
	for _, n := range r.nodes {
		if !n.Started() {
			continue
		}
		warnings, err := r.warningsOf(ctx, n)
		if err != nil {
			continue // the command may have stopped the node
		}
		for _, w := range warnings {
			if w.Code == types.WarnUnsupportedTraffic || w.Code == types.WarnSubnetOverlap {
				r.c.Warn([]string{w.String()})
			}
		}
	}
}

func (r *testRun) warningsOf(ctx context.Context, n *localswarm.Node) ([]types.Warning, error) {
	c, err := r.cliFor(n)
	if err != nil {
		return nil, err
	}
	api, err := c.API()
	if err != nil {
		return nil, err
	}
	defer api.Close()
	status, err := api.Status(ctx)
	return status.Warnings, err
}

func printLines(w io.Writer, lines []string) {
	for _, line := range lines {
		fmt.Fprintln(w, line)
	}
}

func (r *testRun) flows(ctx context.Context) ([]types.Flow, error) {
	api, err := r.manager.API()
	if err != nil {
		return nil, err
	}
	defer api.Close()
	report, err := api.Flows(ctx, types.FlowQuery{})
	return report.Flows, err
}

// saveLogs fills the directory of --logs, if there is one.
func (r *testRun) saveLogs(ctx context.Context) (err error) {
	if r.flags.logs == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, saveTimeout)
	defer cancel()
	if r.docker != nil {
		err = r.saveSwarmLogs(ctx)
	}
	for _, n := range r.nodes {
		if n.Started() {
			err = errors.Join(err, r.saveFile(filepath.Join("nodes", n.Name+".log"), func(w io.Writer) error { return copyFile(w, n.LogFile) }))
		}
	}
	if err != nil {
		return fmt.Errorf("--logs: %w", err)
	}
	return nil
}

func (r *testRun) saveSwarmLogs(ctx context.Context) error {
	sources, err := r.logSources(ctx)
	for _, s := range sources {
		name := filepath.Join(s.kind+"s", s.name+".log")
		err = errors.Join(err, r.saveFile(name, func(w io.Writer) error { return s.copyTo(ctx, w, "all") }))
	}
	return errors.Join(err, r.saveFile("flows.txt", func(w io.Writer) error {
		flows, err := r.flows(ctx)
		return errors.Join(err, observe.PrintFlows(w, flows))
	}))
}

// saveFile writes a file below the directory of --logs.
func (r *testRun) saveFile(name string, write func(io.Writer) error) error {
	path := filepath.Join(r.flags.logs, name)
	if err := os.MkdirAll(filepath.Dir(path), 0o777); err != nil {
		return err
	}
	file, err := os.Create(path)
	if err != nil {
		return err
	}
	return errors.Join(write(file), file.Close())
}

func copyFile(w io.Writer, path string) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	_, err = io.Copy(w, file)
	return err
}
