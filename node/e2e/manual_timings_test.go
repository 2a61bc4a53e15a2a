package e2e

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/testutil/gocmd"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

const (
	// timingsEnv names a page whose table TestTimings replaces.
	timingsEnv    = "OVND_TIMINGS"
	timingsHeader = "| feature | sizes | seconds | growth | with Docker's CLI | ÷ Docker |\n|---|---|--:|--:|--:|--:|\n"
	// A group is repeated until it has taken timingBudget, at most timingRounds times.
	timingBudget = time.Second
	timingRounds = 5
)

// A timingGroup has steps that run at a size, and at ten times that size.
type timingGroup struct {
	unit  string
	size  int
	where timingColumns
	steps []timingStep
}

// A timingStep is a command for bash, after timingPrelude.
type timingStep struct{ name, command string }

// timingColumns says what is timed besides ovnd's commands on a node.
type timingColumns struct{ dockerCLI, dockerEngine bool }

var (
	nodeOnly    = timingColumns{}
	bothCLIs    = timingColumns{dockerCLI: true}
	bothEngines = timingColumns{dockerEngine: true}
	everywhere  = timingColumns{dockerCLI: true, dockerEngine: true}
)

// TestTimings prints the table of docs/reference/timings.md. Each unit is a subtest.
func TestTimings(t *testing.T) {
	tier.Soak(t) // it measures, on an idle machine
	own, byDockerCLI, docker := startTimedClients(t)
	table := timingsHeader
	for _, g := range timingTable {
		t.Run(g.unit, func(t *testing.T) {
			var columns [3][][2]float64
			columns[0] = own.measure(t, g)
			if g.where.dockerCLI {
				columns[1] = byDockerCLI.measure(t, g)
			}
			if g.where.dockerEngine && docker != nil {
				columns[2] = docker.measure(t, g)
			}
			table += g.rows(columns[0], columns[1], columns[2])
		})
	}
	t.Log("\n" + table)
	if path := os.Getenv(timingsEnv); path != "" && !t.Failed() {
		page, err := os.ReadFile(path)
		if text, _, _ := strings.Cut(string(page), timingsHeader); err == nil {
			err = os.WriteFile(path, []byte(text+table), 0o644) //nolint:gosec // it is a page of the manual
		}
		if err != nil {
			t.Error(err)
		}
	}
}

// rows formats the seconds of the group's steps. byDockerCLI and docker may be nil.
func (g timingGroup) rows(own, byDockerCLI, docker [][2]float64) (text string) {
	for i, step := range g.steps {
		if step.name == "" {
			continue
		}
		var second, ratio string
		if byDockerCLI != nil && !strings.Contains(step.command, "ovnd ") {
			second = fmt.Sprintf("%.2f/%.2f", byDockerCLI[i][0], byDockerCLI[i][1])
		}
		if docker != nil {
			ratio = fmt.Sprintf("%.1f/%.1f", own[i][0]/docker[i][0], own[i][1]/docker[i][1])
		}
		text += fmt.Sprintf("|%s|%d/%d %s|%.2f/%.2f|%.1f|%s|%s|\n", step.name, g.size, 10*g.size, g.unit, own[i][0], own[i][1], own[i][1]/own[i][0], second, ratio)
	}
	return text
}

// A timedClient is a CLI with an engine.
type timedClient struct {
	shell *node // its program is bash
	cli   string
	env   []string
}

// startTimedClients starts a manager and a worker. docker is nil unless dockerEnv is set.
func startTimedClients(t *testing.T) (own, byDockerCLI, docker *timedClient) {
	t.Helper()
	lab.Program(t, "curl")
	lab.Program(t, "docker")
	m, w := managerAndWorker(t)
	prefix := "ovnd-test-" + model.NewID()[:8]
	image := buildBase(t, prefix+":base")
	gocmd.Run(t, nil, "build", "-o", filepath.Join(m.home(), "fetch"), "../../ovnet/examples/fetch")
	shell := m.of(t)
	shell.exe = lab.Program(t, "bash")
	// Docker's classic builder needs no plugin, and leaves no cache behind.
	shell.env = []string{
		"P=" + prefix, "DOCKER_BUILDKIT=0", "DOCKER_CONFIG=" + m.home(), "TMPDIR=" + m.home(), "XDG_CACHE_HOME=", "no_proxy=*",
		"PATH=" + strings.Join([]string{filepath.Dir(ovndPath), m.home(), os.Getenv("PATH")}, ":"),
	}
	start := func(cli string, env ...string) *timedClient {
		c := &timedClient{shell, cli, env}
		t.Cleanup(func() { c.run(t, timingCleanUp, 1) })
		c.run(t, "cli image load -i "+image, 1)
		return c
	}
	onNode := "DOCKER_HOST=unix://" + filepath.Join(m.stateDir, "run", "ovnd.sock")
	own, byDockerCLI = start("ovnd", onNode), start("docker", onNode)
	if host := os.Getenv(dockerEnv); host != "" {
		docker = start("docker", "DOCKER_HOST="+host, "OVND_HOST="+host)
	}
	w.must("image", "load", "-i", image)
	own.run(t, timingSetUp, 1)
	return own, byDockerCLI, docker
}

// measure returns the median seconds of each step, at both sizes.
func (c *timedClient) measure(t *testing.T, g timingGroup) [][2]float64 {
	t.Helper()
	medians := make([][2]float64, len(g.steps))
	for column, size := range []int{g.size, 10 * g.size} {
		seconds := make([][]float64, len(g.steps))
		for round, began := 0, time.Now(); round < timingRounds && time.Since(began) < timingBudget; round++ {
			for i, step := range g.steps {
				seconds[i] = append(seconds[i], c.run(t, step.command, size).Seconds())
			}
		}
		for i := range medians {
			medians[i][column] = median(seconds[i])
		}
	}
	return medians
}

// run runs a command, discards its output, and returns its wall time.
func (c *timedClient) run(t *testing.T, command string, size int) time.Duration {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	script := fmt.Sprintf("exec >/dev/null; N=%d; cli() { %s \"$@\"; }%s%s", size, c.cli, timingPrelude, command)
	cmd := c.shell.command(ctx, "-e", "-o", "pipefail", "-c", script)
	cmd.Env, cmd.WaitDelay = append(cmd.Env, c.env...), time.Second
	var r result
	took := timed(func() { r = c.shell.of(t).resultOf(cmd) })
	if r.code != 0 {
		t.Fatalf("with %s %v at size %d: %s: exit %d\n%s", c.cli, c.env, size, command, r.code, r.stderr)
	}
	return took
}
