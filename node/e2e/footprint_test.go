package e2e

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/lab"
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
	if !soaking() {
		t.Parallel()
	}
	h := lab.New(t).Host("machine")
	m := newNode(t, h, "n1", "127.0.0.2")
	start := time.Now()
	m.up()
	t.Logf("from start to the first answer: %v", time.Since(start).Round(time.Millisecond))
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
		n.eventuallyWithin(2*time.Minute+patience, n.name+" has little memory of its own", func() error {
			if got := n.memoryMB("RssAnon"); got > n.limit {
				return fmt.Errorf("%d MB, want at most %d", got, n.limit)
			}
			return nil
		})
		t.Logf("%s: %d MB of its own, %d MB resident", n.name, n.memoryMB("RssAnon"), n.residentMB())
	}
	if !soaking() {
		return
	}
	before := []time.Duration{m.cpu(), w.cpu()}
	time.Sleep(time.Minute) // this measures an idle node
	for i, n := range []*node{m, w} {
		used := n.cpu() - before[i]
		t.Logf("%s: %.2f %% of a core when idle", n.name, 100*used.Seconds()/60)
	}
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

// memoryMB returns a field of the status of the node's process; see proc_pid_status(5).
func (n *node) memoryMB(field string) int {
	n.t.Helper()
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", n.process.Pid()))
	if err != nil {
		n.t.Fatal(err)
	}
	for line := range strings.Lines(string(status)) {
		var kb int
		if _, err := fmt.Sscanf(line, field+": %d kB", &kb); err == nil {
			return kb / 1024
		}
	}
	n.t.Fatal("no " + field)
	return 0
}
