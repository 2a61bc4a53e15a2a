package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestContainerFigures is the benchmark of "Containers" in docs/reference/performance.md. Each round measures all engines in turn:
// a node, a node of `ovnd test`, the newest release, and Docker if dockerEnv is set.
func TestContainerFigures(t *testing.T) {
	tier.Soak(t) // it measures, on an idle machine
	engines := startContenders(t)
	t.Run("version", func(t *testing.T) {
		compare(t, "ms", 41, engines, func(e *contender) float64 {
			return milliseconds(timed(func() { e.must(t, "--version") }))
		})
	})
	t.Run("helper", func(t *testing.T) {
		compare(t, "MB of PSS", 1, engines, func(e *contender) float64 { return e.helperMemory(t, 40) })
	})
	t.Run("redis", func(t *testing.T) {
		for _, e := range engines {
			e.startRedis(t)
		}
		for _, clients := range []int{1, 8, 50} {
			compare(t, fmt.Sprintf("requests a second of %d clients", clients), 9, engines, func(e *contender) float64 { return e.redisRate(t, clients) })
		}
	})
}

// A contender is an engine with its CLI.
type contender struct {
	name  string
	node  *node    // runs the CLI
	flags []string // choose the engine
	image string   // is also the name of its network, and begins those of its containers
}

func startContenders(t *testing.T) []*contender {
	t.Helper()
	first := newNode(t, lab.New(t).Host("machine"), "n1", "127.0.0.2")
	release := newNode(t, lab.New(t).Host("machine"), "release", "127.0.0.2")
	release.exe = newestRelease(t)
	engines := []*contender{{name: "ovnd", node: first.up()}, startTestSwarm(t), {name: "release", node: release.up()}}
	image := "ovnd-test-" + model.NewID()[:8]
	if os.Getenv(dockerEnv) != "" {
		n := testUser(t)
		n.exe = lab.Program(t, "docker")
		engines = append(engines, &contender{name: "Docker", node: n, flags: dockerFlags(t, n, image)})
	}
	l, archive := newLayer(t), filepath.Join(t.TempDir(), "image.tar")
	l.programs("true", "sleep", "sh", "grep", lab.Program(t, "redis-server"), lab.Program(t, "redis-benchmark"))
	l.save(archive, runtime.GOARCH, map[string]v1.Config{image: {Env: []string{"PATH=/usr/local/bin:/usr/bin"}}})
	for _, e := range engines {
		e.image = image
		e.must(t, "image", "load", "-i", archive)
	}
	return engines
}

// startTestSwarm returns the node of an `ovnd test` whose command only waits.
func startTestSwarm(t *testing.T) *contender {
	t.Helper()
	n := testUser(t)
	command := n.attend(n.command(t.Context(), "test", "--", "sh", "-c", `echo "<$OVND_HOST>"; cat`))
	command.waitOutput(">")
	host := command.out.String()
	return &contender{name: "ovnd test", node: n, flags: []string{"-H", host[strings.Index(host, "<")+1 : strings.Index(host, ">")]}}
}

func (e *contender) must(t *testing.T, args ...string) string {
	t.Helper()
	return e.node.of(t).must(slices.Concat(e.flags, args)...)
}

func (e *contender) runContainer(t *testing.T, args ...string) string {
	t.Helper()
	return e.must(t, append([]string{"container", "run", "--pull", "never"}, args...)...)
}

// helperMemory returns the PSS of the parent of a container's command, among a number of idle containers.
func (e *contender) helperMemory(t *testing.T, containers int) float64 {
	t.Helper()
	var ids []string
	defer func() { e.must(t, append([]string{"container", "rm", "-f"}, ids...)...) }()
	for range containers {
		ids = append(ids, e.runContainer(t, "-d", e.image, "sleep", "600"))
	}
	pid := e.must(t, "container", "inspect", "--format", "{{.State.Pid}}", ids[containers/2])
	script := `set -- $(grep ^PPid: /proc/` + pid + `/status); grep ^Pss: /proc/$2/smaps_rollup`
	var line string
	if e.name == "Docker" { // its shims belong to root
		line = e.runContainer(t, "--rm", "--pid", "host", "--cap-add", "SYS_PTRACE", e.image, "sh", "-c", script)
	} else {
		out, _ := exec.Command("sh", "-c", script).CombinedOutput() // an error does not parse
		line = string(out)
	}
	var kB float64
	if _, err := fmt.Sscanf(line, "Pss: %f kB", &kB); err != nil {
		t.Fatalf("%s: %q: %v", e.name, line, err)
	}
	return kB / 1024
}

// startRedis starts a server and an idle container for its clients, on a new bridge.
func (e *contender) startRedis(t *testing.T) {
	t.Helper()
	e.must(t, "network", "create", "--driver", "bridge", e.image)
	t.Cleanup(func() {
		e.must(t, "container", "rm", "-f", e.image+"-db", e.image+"-client")
		e.must(t, "network", "rm", e.image)
	})
	e.runContainer(t, "-d", "--network", e.image, "--name", e.image+"-db", e.image, "redis-server", "--save", "", "--protected-mode", "no")
	e.runContainer(t, "-d", "--network", e.image, "--name", e.image+"-client", e.image, "sleep", "3600")
	e.node.of(t).waitMentions("Ready to accept connections", slices.Concat(e.flags, []string{"logs", e.image + "-db"})...)
}

// redisRate returns the requests a second that redis-benchmark reports for about a second of SETs of 100 bytes.
func (e *contender) redisRate(t *testing.T, clients int) float64 {
	t.Helper()
	requests := min(20_000*clients, 50_000)
	out := e.must(t, "exec", e.image+"-client", "redis-benchmark", "-h", e.image+"-db", "-t", "set", "-d", "100",
		"-c", strconv.Itoa(clients), "-n", strconv.Itoa(requests), "--csv")
	var rate float64
	if _, err := fmt.Sscanf(out[strings.LastIndex(out, "\n")+1:], `"SET","%f"`, &rate); err != nil {
		t.Fatalf("%s: %q: %v", e.name, out, err)
	}
	return rate
}

// compare prints the medians of one measurement on all engines.
func compare(t *testing.T, unit string, rounds int, engines []*contender, measure func(*contender) float64) {
	t.Helper()
	var subjects []subject
	for _, e := range engines {
		subjects = append(subjects, subject{e.name, func() float64 { return measure(e) }})
	}
	printMedians(t, unit, rounds, subjects...)
}
