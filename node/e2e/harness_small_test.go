package e2e

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/gocmd"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

var buildSmall = sync.OnceValues(func() (string, error) {
	path := filepath.Join(filepath.Dir(ovndPath), "ovnd-guest")
	return path, gocmd.Build(path, "github.com/ovnd/ovnd/cmd/ovnd/ovnd-guest")
})

// smallProgram returns the path of ovnd-guest.
func smallProgram(t *testing.T) string {
	t.Helper()
	path, err := buildSmall()
	if errors.Is(err, exec.ErrNotFound) {
		t.Skip("this machine has no compiler")
	} else if err != nil {
		t.Fatal(err)
	}
	return path
}

func TestSmallProgramSize(t *testing.T) {
	t.Parallel()
	if os.Getenv("CGO_ENABLED") != "0" {
		t.Skip("the limit is that of a static program: set CGO_ENABLED=0")
	}
	info, err := os.Stat(smallProgram(t))
	if err != nil {
		t.Fatal(err)
	}
	if info.Size() > 23e6 {
		t.Errorf("ovnd-guest has %d bytes, want at most 23 MB", info.Size())
	}
}

// Each program continues the guest that the other has stopped, and its commands work with the other's daemon.
func TestSmallProgramSharesState(t *testing.T) {
	tier.CI(t)
	needsOrdinaryUser(t, "its guests must not be allowed to add devices")
	t.Parallel()
	small := smallProgram(t)
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	m := newNode(t, hosts[0], "n1", addrs[0]).up()
	m.must("network", "create", "--attachable", "net")
	m.serve("db", "--network", "net", "ovnd/whoami")
	token := m.must("invite", "create", "-q", "carol", "--network", "net")
	for i, order := range [][2]string{{small, ovndPath}, {ovndPath, small}} {
		g := newNode(t, hosts[1+i], fmt.Sprint("guest", i), "")
		g.log = filepath.Join(g.stateDir, "ovnd.log")
		t.Cleanup(func() { g.run("down") })
		checkTakeover(g, token, order[0], order[1])
	}

	m.down()
	m.exe = small
	for _, args := range [][]string{{"up", "--join", token}, {"swarm", "leave", "--force"}} {
		if r := m.run(args...); r.code == 0 || !strings.Contains(r.stderr, "belongs to a node") {
			t.Errorf("%s in a manager's directory: %+v", args[0], r)
		}
	}
}

// checkTakeover joins with the first program, and goes on with the second.
func checkTakeover(g *node, token, first, second string) {
	identity := func() string {
		return g.must("status", "--format", "{{.NodeID}} {{.Hostname}} {{gt .Limits.MaxMemory 0}}") + g.must("env")
	}
	g.exe = first
	g.must("up", "--join", token, "--hostname", g.name, "--proxy", "1080")
	g.exe = second
	before := identity()
	g.must("down")
	g.must("up")
	g.exe = first
	if after := identity(); after != before || !strings.Contains(after, g.name+" true") {
		g.t.Errorf("%s has started as\n%s\nand %s goes on as\n%s", first, before, second, after)
	}
	g.must("check", "db:80")
	g.must("run", "--", "true")
	g.must("swarm", "leave")
	eventually.NoError(g.t, "the guest has stopped", func() error {
		if g.run("status").code == 0 {
			return errors.New("it runs")
		}
		return nil
	})
}
