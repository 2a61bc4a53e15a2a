package e2e

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/gocmd"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// maxOvnetProgram is the size in bytes of a stripped program that joins and fetches a page.
const maxOvnetProgram = 16_000_000

// TestOvnet runs the tests and examples of package ovnet beside a manager, and a program of another
// module. ovnet/main_test.go describes the swarm.
func TestOvnet(t *testing.T) {
	t.Parallel()
	hosts, addrs := oneMachine(t)
	m := newNode(t, hosts[0], "n1", addrs[0]).up()
	m.must("network", "create", "-d", "overlay", "front")
	m.must("network", "create", "-d", "overlay", "back")
	whoami(m, "web", 3, "-d", "--network", "front", "--publish", "8080:80")
	whoami(m, "moving", 1, "-d", "--network", "front")
	whoami(m, "idle", 0, "-d", "--network", "front")
	whoami(m, "db", 2, "-d", "--network", "back", "--env", "ECHO_PORT=7{{.Task.Slot}}")
	tests := filepath.Join(filepath.Dir(m.stateDir), "ovnet.test")
	gocmd.Run(t, raceBuildEnv(), "test", "-c", "-vet=off", "-ldflags", "-s -w", "-o", tests, "../../ovnet")
	fetch := buildOutside(t, "../../ovnet/examples/fetch")
	if info, err := os.Stat(fetch); err != nil || info.Size() > maxOvnetProgram {
		t.Errorf("the example is too large: %v, error %v", info, err)
	}

	m.env = []string{"OVND_JOIN_TOKEN=" + m.must("invite", "create", "-q", "all", "--network", "front", "--network", "back")}
	for _, task := range []string{"web.1", "web.2", "web.3", "moving.1", "db.1", "db.2"} {
		service, _, _ := strings.Cut(task, ".")
		eventually.NoError(m.t, task+" answers the example", func() error {
			if r := m.runProgram(patience, fetch, "http://"+service); r.code != 0 || !strings.Contains(r.stdout, task+".") {
				return fmt.Errorf("%+v", r)
			}
			return nil
		})
	}
	m.env = []string{"OVNET_TEST_OVND=" + m.exe}
	r := m.runProgram(4*patience, tests, "-test.v", "-test.skip=^TestImports$", fmt.Sprint("-test.timeout=", 3*patience))
	if r.code != 0 || strings.Contains(r.stdout, "--- SKIP") || !strings.Contains(r.stdout, "--- PASS: Example ") {
		t.Errorf("the package's tests:\n%s%s", r.stdout, r.stderr)
	} else {
		t.Log(r.stdout)
	}
}

// TestOvnetPostgreSQL uses a real database with its most common driver.
func TestOvnetPostgreSQL(t *testing.T) {
	tier.Soak(t)
	const source = "../../ovnet/testdata/postgres"
	found, _ := filepath.Glob("/usr/lib/postgresql/*/bin/postgres") // the pattern is valid
	if len(found) == 0 || gocmd.Command(nil, "-C", source, "mod", "download", "github.com/jackc/pgx/v5").Run() != nil {
		t.Skip(`needs Debian's package postgresql, and "go mod download" in ovnet/testdata/postgres`)
	}
	program := buildOutside(t, source)
	m := singleNode(t)
	m.must("image", "load", "-i", savePostgres(t, filepath.Dir(found[0])))
	m.must("network", "create", "-d", "overlay", "net")
	m.serve("db", "--network", "net", "--mount", "src=pgdata,dst=/data", "postgres:debian")
	m.env = []string{"OVND_JOIN_TOKEN=" + m.must("invite", "create", "-q", "app", "--network", "net")}
	eventually.NoError(m.t, "pgx uses the database", func() error {
		if r := m.runProgram(patience, program); r.stdout != "sum 124999750000\ncanceled 57014\ntimeout true\n" || r.code != 0 {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
}

// TestOvnetStart measures a program's first answer and its end at a round trip of 20 ms.
func TestOvnetStart(t *testing.T) {
	tier.Soak(t) // it needs an idle machine
	fetch := buildOutside(t, "../../ovnet/examples/fetch")
	l := lab.New(t)
	server, laptop := l.Host("server"), l.Host("laptop")
	l.ImpairedVeth(1500, lab.End{Host: server, Name: "eth0", Addrs: []string{"192.0.2.1/24"}},
		lab.End{Host: laptop, Name: "eth0", Addrs: []string{"192.0.2.2/24"}}, lab.Impairment{Delay: 10 * time.Millisecond})
	m := newNode(t, server, "n1", "192.0.2.1").up()
	m.must("network", "create", "-d", "overlay", "net")
	whoami(m, "web", 1, "--network", "net")
	token := m.must("invite", "create", "-q", "ci", "--network", "net")
	var answers, ends []time.Duration
	for range 9 {
		cmd, first := exec.Command(fetch, "http://web"), &firstWrite{}
		cmd.Env, cmd.Stdout, cmd.Stderr = []string{"OVND_JOIN_TOKEN=" + token}, first, os.Stderr
		began := time.Now()
		if err := laptop.Start(cmd).Wait(); err != nil {
			t.Fatal(err)
		}
		answers, ends = append(answers, first.at.Sub(began)), append(ends, time.Since(first.at))
	}
	t.Logf("first answer after %v\nend after another %v", answers, ends)
	slices.Sort(answers)
	slices.Sort(ends)
	if answers[4] > 300*time.Millisecond || ends[4] > 100*time.Millisecond {
		t.Errorf("medians %v and %v, want at most 0.3 s and 0.1 s", answers[4], ends[4])
	}
}

// A firstWrite records the time of a program's first output.
type firstWrite struct {
	once sync.Once
	at   time.Time
}

func (w *firstWrite) Write(b []byte) (int, error) {
	w.once.Do(func() { w.at = time.Now() })
	return len(b), nil
}

// runProgram runs a program in the environment of the node's commands.
func (n *node) runProgram(timeout time.Duration, path string, args ...string) result {
	n.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	cmd := n.command(ctx, args...)
	cmd.Path = path
	return n.resultOf(cmd)
}

// buildOutside builds a copy of a program as a module outside the checkout, and returns its path.
func buildOutside(t *testing.T, source string) string {
	t.Helper()
	dir := t.TempDir()
	checkout, err := filepath.Abs("../..")
	if err == nil {
		err = os.CopyFS(dir, os.DirFS(source))
	}
	if err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(dir + "/go.mod"); err != nil {
		goCommand(t, dir, "mod", "init", "example.com/program")
	}
	goCommand(t, dir, "mod", "edit", "-require", "github.com/ovnd/ovnd@v0.0.0", "-replace", "github.com/ovnd/ovnd="+checkout)
	goCommand(t, dir, "build", "-mod=mod", "-ldflags", "-s -w", "-o", "program")
	return dir + "/program"
}

// goCommand runs the go command with the modules in its cache. The lab has no network.
func goCommand(t *testing.T, dir string, args ...string) {
	t.Helper()
	gocmd.Run(t, []string{"GOPROXY=off", "GOSUMDB=off", "GOWORK=off"}, append([]string{"-C", dir}, args...)...)
}

// TestWineOvnet runs the example, and the tests of its network stack, as Windows programs.
func TestWineOvnet(t *testing.T) {
	tier.Full(t) // building for Windows takes minutes
	t.Parallel()
	l := newLaptop(t, ovndPath)
	w := newWine(t, l.node)
	token := l.manager.must("invite", "create", "-q", "ci", "--network", "staging")
	l.launch = func(exe string, args ...string) *exec.Cmd {
		cmd := w.command(exe, args...)
		cmd.Env = append(cmd.Env, "OVND_JOIN_TOKEN="+token)
		return cmd
	}
	l.prints("web.1.", w.build("github.com/ovnd/ovnd/ovnet/examples/fetch"), "http://web")
	tests := filepath.Join(w.dir, "userstack.test.exe")
	gocmd.Run(t, windowsEnv, "test", "-c", "-vet=off", "-overlay", w.overlay, "-o", tests, "github.com/ovnd/ovnd/netstack/userstack")
	l.prints("--- PASS: TestWinsockCodes", tests, "-test.v")
}
