package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// The most memory that a node has of its own, in MB: a manager with ten endpoints, a worker
// with one. The pages of the program come on top. All nodes of a machine share them, and the
// kernel's page cache decides how many of them count as resident.
const (
	managerMemory = 45
	workerMemory  = 30
)

// TestFootprint bounds the memory of nodes. The long form also prints their CPU time
// while they are idle.
func TestFootprint(t *testing.T) {
	tier.CI(t)
	if !tier.Soaking() {
		t.Parallel()
	}
	h := lab.New(t).Host("machine")
	m := newNode(t, h, "n1", "127.0.0.2")
	start := time.Now()
	m.up()
	t.Logf("from start to the first answer: %v", time.Since(start).Round(time.Millisecond))
	if status, err := m.tryStatus(); err != nil || status.Limits.Memory > managerMemory<<20 {
		t.Errorf("a new node counts the ballast of its start as used: %+v, error %v", status.Limits, err)
	}
	w := newNode(t, h, "n2", "127.0.0.3").up("--join", m.token("worker"), "127.0.0.2:2377")
	m.must("network", "create", "-d", "overlay", "--attachable", "net")
	for i := range 10 {
		m.startAgent("--network", "net", "--name", "agent"+strconv.Itoa(i))
	}
	a := w.startAgent("--network", "net", "--name", "agent")
	a.mustAsk(nil, "send", "127.0.0.1", "1000")
	for _, n := range []struct {
		*node
		limit int
	}{{m, managerMemory}, {w, workerMemory}} {
		// An idle program collects its garbage every two minutes.
		eventually.Within(2*time.Minute+patience).NoError(n.t, n.name+" has little memory of its own", func() error {
			if got := n.memoryMB("RssAnon"); got > n.limit {
				return fmt.Errorf("%d MB, want at most %d", got, n.limit)
			}
			return nil
		})
		t.Logf("%s: %d MB of its own, %d MB resident", n.name, n.memoryMB("RssAnon"), n.residentMB())
	}
	if !tier.Soaking() {
		return
	}
	before := []time.Duration{m.cpu(), w.cpu()}
	time.Sleep(time.Minute) // this measures an idle node
	for i, n := range []*node{m, w} {
		used := n.cpu() - before[i]
		t.Logf("%s: %.2f %% of a core when idle", n.name, 100*used.Seconds()/60)
	}
}

// What the packages allocate before a shim and before a command can run, in bytes. To raise a figure is to slow down
// each start: see the package comment of cmd/ovnd.
const (
	allocatedForShim    = 3_650_000
	allocatedForCommand = 8_350_000
)

// TestAllocationsAtStart fails if the initialization of the program's packages has grown by a tenth.
func TestAllocationsAtStart(t *testing.T) {
	t.Parallel()
	cmd := exec.Command(ovndPath, "--version")
	cmd.Env = append(os.Environ(), "GODEBUG=inittrace=1")
	trace, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatal(err, string(trace))
	}
	total, before := 0, make(map[string]int)
	for _, m := range regexp.MustCompile(`(?m)^init (\S+) @.* (\d+) bytes,`).FindAllStringSubmatch(string(trace), -1) {
		name := strings.TrimPrefix(m[1], "github.com/ovnd/ovnd/")
		before[name] = total
		if bytes, _ := strconv.Atoi(m[2]); name != "cmd/ovnd/internal/early" { // which never touches its blocks
			total += bytes
		}
	}
	for _, c := range []struct {
		what      string
		got, want int
	}{
		{"prefault", before["cmd/ovnd/internal/early"], 50_000},
		{"a shim", before["internal/sandbox/early"], allocatedForShim},
		{"a command", total, allocatedForCommand},
	} {
		t.Logf("%d bytes before %s runs", c.got, c.what)
		if c.got == 0 || c.got > c.want+c.want/10 {
			t.Errorf("%d bytes are allocated before %s runs, want about %d: GODEBUG=inittrace=1 shows by whom", c.got, c.what, c.want)
		}
	}
}

// TestFootprintOfShim: an idle container's shim gives back what its start has taken.
func TestFootprintOfShim(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	n := nodeWithImage(t)
	n.runIdle("idle")
	command, _ := strconv.Atoi(n.must("inspect", "--format", "{{.State.Pid}}", "idle"))
	shim := n.processStatus(command, "PPid")
	eventually.NoError(n.t, "the shim is small", func() error {
		if own, program := n.processStatus(shim, "RssAnon"), n.processStatus(shim, "RssFile"); own > 7<<10 || program > 16<<10 {
			return fmt.Errorf("it has %d kB of its own and %d kB of the program", own, program)
		}
		return nil
	})
}

// cpu returns the CPU time that the node has used.
func (n *node) cpu() time.Duration {
	n.t.Helper()
	used, err := n.process.CPU()
	if err != nil {
		n.t.Fatal(err)
	}
	return used
}

// residentMB returns the node's resident memory, including the program's pages.
func (n *node) residentMB() int { return n.memoryMB("VmRSS") }

// memoryMB returns a field of the status of the node's process.
func (n *node) memoryMB(field string) int { return n.processStatus(n.process.Pid(), field) / 1024 }

// processStatus returns a number of proc_pid_status(5). Sizes are in kB.
func (n *node) processStatus(pid int, field string) int {
	n.t.Helper()
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		n.t.Fatal(err)
	}
	for line := range strings.Lines(string(status)) {
		var number int
		if _, err := fmt.Sscanf(line, field+": %d", &number); err == nil {
			return number
		}
	}
	n.t.Fatal("no " + field)
	return 0
}
