//go:build linux

package main

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/creack/pty"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/bench/report"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// benchEnv makes this test binary run as ovnd, because benchmarks start themselves
// again.
const benchEnv = "OVND_TEST_BENCH"

func init() {
	if os.Getenv(benchEnv) != "" {
		main()
		os.Exit(0) // as a program does; otherwise this child would run the tests, and start children without end
	}
}

// benchCommand returns `ovnd bench …` as a separate process.
func benchCommand(args ...string) *exec.Cmd {
	cmd := exec.Command("/proc/self/exe", append([]string{"bench"}, args...)...)
	cmd.Env = append(os.Environ(), benchEnv+"=1")
	return cmd
}

// benchPatience is the timeout for steps of a benchmark that usually take seconds.
const benchPatience = 2 * time.Minute

// A benchRunning is a benchmark on its own terminal, while it measures.
type benchRunning struct {
	t        *testing.T
	cmd      *exec.Cmd
	terminal *os.File
	said     chan string // complete when the terminal is closed
	tmp      string      // its directory for temporary files
	pids     map[int]bool
	spaces   map[string]bool // network namespaces
}

// startBench starts a benchmark and waits until it measures.
func startBench(t *testing.T, args ...string) *benchRunning {
	t.Helper()
	b := &benchRunning{t: t, cmd: benchCommand(args...), said: make(chan string, 1), tmp: shortDir(t)}
	b.cmd.Env = append(b.cmd.Env, "TMPDIR="+b.tmp)
	var err error
	if b.terminal, err = pty.Start(b.cmd); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = b.cmd.Process.Kill()
		b.terminal.Close()
	})
	measuring := make(chan struct{})
	go b.listen(measuring)
	select {
	case <-measuring:
	case <-time.After(benchPatience):
		t.Fatal("nothing is measured")
	}
	b.look()
	if len(b.pids) < 6 || len(b.spaces) < 5 {
		t.Fatalf("%d processes in %d network namespaces: the test looks in the wrong place", len(b.pids), len(b.spaces))
	}
	return b
}

func (b *benchRunning) listen(measuring chan struct{}) {
	var said bytes.Buffer
	r := bufio.NewReader(b.terminal)
	for begun := false; ; {
		c, err := r.ReadByte()
		if err != nil {
			break // EIO: the last process has closed its end
		}
		said.WriteByte(c)
		if !begun && bytes.Contains(said.Bytes(), []byte("bits/sec")) {
			begun = true
			close(measuring)
		}
	}
	b.said <- said.String()
}

// look records all child processes of the benchmark and their network namespaces.
func (b *benchRunning) look() {
	b.pids, b.spaces = map[int]bool{b.cmd.Process.Pid: true}, make(map[string]bool)
	own, err := os.Readlink("/proc/self/ns/net")
	if err != nil {
		b.t.Fatal(err)
	}
	for grown := true; grown; {
		grown = false
		for pid, parent := range parents(b.t) {
			if b.pids[parent] && !b.pids[pid] {
				b.pids[pid], grown = true, true
			}
		}
	}
	for pid := range b.pids {
		for path, ns := range namespaces(pid) {
			if ns == own || b.spaces[ns] {
				continue
			}
			f, err := os.Open(path) // or another test's namespace may get this number
			if err != nil {
				continue // the thread has ended
			}
			b.t.Cleanup(func() { f.Close() })
			if ns, _ = os.Readlink(fmt.Sprint("/proc/self/fd/", f.Fd())); ns != own { // the thread may have moved
				b.spaces[ns] = true
			}
		}
	}
}

// parents returns the parent of each process.
func parents(t *testing.T) map[int]int {
	t.Helper()
	stats, err := filepath.Glob("/proc/[0-9]*/stat")
	if err != nil {
		t.Fatal(err)
	}
	out := make(map[int]int)
	for _, path := range stats {
		text, err := os.ReadFile(path)
		if err != nil {
			continue // the process has ended
		}
		var pid, parent int
		var state string
		rest := string(text[bytes.LastIndexByte(text, ')')+1:]) // proc_pid_stat(5)
		if _, err := fmt.Sscan(rest, &state, &parent); err != nil || state == "Z" {
			continue
		}
		if _, err := fmt.Sscan(string(text), &pid); err == nil {
			out[pid] = parent
		}
	}
	return out
}

// namespaces returns the network namespaces of a process' threads, by their paths in /proc.
func namespaces(pid int) map[string]string {
	out := make(map[string]string)
	tasks, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/ns/net", pid))
	for _, task := range tasks {
		if ns, err := os.Readlink(task); err == nil {
			out[task] = ns
		}
	}
	return out
}

// ended waits for the exit code, and until the benchmark's processes have ended and its
// namespaces are empty.
func (b *benchRunning) ended() (code int, said string) {
	b.t.Helper()
	exited := make(chan error, 1)
	go func() { exited <- b.cmd.Wait() }()
	select {
	case <-exited:
	case <-time.After(benchPatience):
		b.t.Fatal("the benchmark does not end")
	}
	// Processes that start later do not belong to it, even if they have the ID of
	// an old one.
	suspects := parents(b.t)
	for end := time.Now().Add(benchPatience); ; time.Sleep(10 * time.Millisecond) {
		left := b.left(suspects)
		if len(left) == 0 {
			break
		}
		if time.Now().After(end) {
			b.t.Fatalf("left behind: %v", left)
		}
	}
	if left, err := os.ReadDir(b.tmp); err != nil || len(left) > 0 {
		b.t.Errorf("left behind: %v, %v", left, err)
	}
	b.terminal.Close()
	return b.cmd.ProcessState.ExitCode(), <-b.said
}

// left returns the suspects that still exist.
func (b *benchRunning) left(suspects map[int]int) (out []string) {
	for pid := range parents(b.t) {
		if _, ok := suspects[pid]; !ok {
			continue
		}
		if b.pids[pid] {
			out = append(out, fmt.Sprintf("process %d", pid))
		}
		for _, ns := range namespaces(pid) {
			if b.spaces[ns] {
				out = append(out, fmt.Sprintf("process %d in %s", pid, ns))
			}
		}
	}
	return out
}

// However a benchmark ends, it leaves no process and no namespace, and therefore no
// device.
func TestBenchLeavesNothing(t *testing.T) {
	tier.Full(t)
	before := ownInterfaces(t)
	for name, c := range map[string]struct {
		end  func(*benchRunning)
		code int // -1: killed
		says string
	}{
		"Ctrl-C":      {func(b *benchRunning) { _, _ = b.terminal.Write([]byte{3}) }, 130, "interrupted"},
		"hang-up":     {func(b *benchRunning) { b.terminal.Close() }, 130, ""},
		"SIGTERM":     {func(b *benchRunning) { _ = b.cmd.Process.Signal(unix.SIGTERM) }, 130, "interrupted"},
		"killed":      {func(b *benchRunning) { _ = b.cmd.Process.Kill() }, -1, ""},
		"lab killed":  {func(b *benchRunning) { b.kill("bench\x00path", "") }, 128 + 9, ""},
		"twice":       {func(b *benchRunning) { _, _ = b.terminal.Write([]byte{3, 3}) }, 130, ""},
		"node killed": {func(b *benchRunning) { b.kill("bench\x00child", `{"switch"`) }, 1, "ovnd data plane on a has ended: signal: killed"},
	} {
		t.Run(strings.ReplaceAll(name, " ", "-"), func(t *testing.T) {
			// The benchmark must be measuring when it is ended. If one node is killed,
			// the other data plane is still measured to the last round.
			rounds := "100"
			if name == "node killed" {
				rounds = "8"
			}
			b := startBench(t, "path", "--baseline", "wireguard", "--subject", "ovnd", "--test", "tcp", "--rounds", rounds, "-t", "300ms")
			c.end(b)
			code, said := b.ended()
			if code != c.code || !strings.Contains(said, c.says) {
				t.Errorf("exit code %d, want %d; it said:\n%s", code, c.code, said)
			}
		})
	}
	// Other interfaces, for example of a doctor's examination, may appear and
	// disappear.
	for end := time.Now().Add(benchPatience); ; time.Sleep(10 * time.Millisecond) {
		more := slices.DeleteFunc(ownInterfaces(t), func(name string) bool { return slices.Contains(before, name) })
		if len(more) == 0 {
			break
		}
		if time.Now().After(end) {
			t.Fatalf("interfaces left behind: %v", more)
		}
	}
}

// ownInterfaces returns the names of the machine's interfaces, sorted, without those of
// container engines, which may change during the test.
func ownInterfaces(t *testing.T) (names []string) {
	t.Helper()
	all, err := net.Interfaces()
	if err != nil {
		t.Fatal(err)
	}
	for _, i := range all {
		if !strings.HasPrefix(i.Name, "veth") && !strings.HasPrefix(i.Name, "br-") {
			names = append(names, i.Name)
		}
	}
	slices.Sort(names)
	return names
}

// kill kills the first process with these arguments and role, except for the one that
// the test has started.
func (b *benchRunning) kill(args, role string) {
	b.t.Helper()
	for _, pid := range slices.Sorted(maps.Keys(b.pids)) {
		line, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
		env, _ := os.ReadFile(fmt.Sprintf("/proc/%d/environ", pid))
		if pid != b.cmd.Process.Pid && bytes.Contains(line, []byte(args)) && bytes.Contains(env, []byte("OVND_BENCH_CHILD="+role)) == (role != "") {
			if err := unix.Kill(pid, unix.SIGKILL); err != nil {
				b.t.Fatal(err)
			}
			return
		}
	}
	b.t.Fatalf("no process %q with role %q", args, role)
}

// If a peer process dies, the error says so and the other measurements continue.
func TestBenchPeerKilled(t *testing.T) {
	tier.CI(t)
	dir := t.TempDir()
	b := startBench(t, "path", "--baseline", "wireguard", "--subject", "ovnd", "--test", "tcp", "--rounds", "8", "-t", "300ms", "--out", dir)
	b.kill("bench\x00child", `{"wireguard"`)
	if code, said := b.ended(); code != 0 {
		t.Fatalf("exit code %d:\n%s", code, said)
	}
	r := readBench(t, filepath.Join(dir, "report.json"))
	for _, res := range r.Benchmarks[0].Results {
		last := res.Rounds[len(res.Rounds)-1]
		if wireguard := res.Subject == "wireguard"; wireguard != strings.Contains(last.Failed, "wireguard-go on a has ended") || len(res.Rounds) != 8 {
			t.Errorf("%s: %+v", res.Subject, last)
		}
	}
}

func readBench(t *testing.T, path string) *report.Report {
	t.Helper()
	f, err := os.Open(path)
	noError(t, err)
	defer f.Close()
	r, err := report.Read(f)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// This runs all of `bench path` with short measurements, as other programs would: only
// JSON on standard output, files in a directory, and a comparison.
func TestBenchOutput(t *testing.T) {
	dir := t.TempDir()
	args := []string{"path", "--subject", "ovnd", "--baseline", "kernel", "--test", "tcp,rtt-idle", "--rounds", "2", "-t", "250ms", "--json"}
	cmd := benchCommand(append(args, "--out", dir)...)
	const user = 1234 // the user who runs this test
	cmd.SysProcAttr = &unix.SysProcAttr{
		Cloneflags:  unix.CLONE_NEWUSER,
		UidMappings: []syscall.SysProcIDMap{{ContainerID: user, HostID: os.Getuid(), Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{ContainerID: user, HostID: os.Getgid(), Size: 1}},
	}
	var out, errs bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &errs
	if err := cmd.Run(); err != nil {
		t.Fatalf("%v: %s", err, &errs)
	}
	if said := errs.String(); !strings.HasPrefix(said, "Wrote "+dir+"/summary.png, ") || strings.Count(said, "\n") != 1 {
		t.Errorf("it said %q", said)
	}
	var r report.Report
	if err := json.Unmarshal(out.Bytes(), &r); err != nil {
		t.Fatal(err)
	}
	if want := "ovnd bench " + strings.Join(append(args, "--out", dir), " "); r.Run.Command != want {
		t.Errorf("command %q, want %q", r.Run.Command, want)
	}
	if r.Machine.UID != user {
		t.Errorf("run by user %d, not %d", r.Machine.UID, user)
	}
	for _, name := range []string{"report.json", "report.txt", "report.html", "benchstat.txt"} {
		if info, err := os.Stat(filepath.Join(dir, name)); err != nil || info.Size() == 0 {
			t.Errorf("%s: %v, %v", name, info, err)
		}
	}
	if plots, _ := filepath.Glob(filepath.Join(dir, "*.svg")); len(plots) == 0 {
		t.Error("no plots")
	}
	show := benchCommand("show", filepath.Join(dir, "report.json"), "--compare", filepath.Join(dir, "report.json"))
	text, err := show.CombinedOutput()
	if err != nil || !strings.Contains(string(text), "kernel VXLAN") {
		t.Errorf("%v: %s", err, text)
	}
	for _, flag := range []string{"--markdown", "--benchstat", "--json"} {
		if text, err := benchCommand("show", filepath.Join(dir, "report.json"), flag).CombinedOutput(); err != nil || len(text) == 0 {
			t.Errorf("%s: %v: %s", flag, err, text)
		}
	}
}

// Errors are reported before anything is measured.
func TestBenchRefuses(t *testing.T) {
	for want, args := range map[string][]string{
		`--baseline: unknown "docker"`: {"path", "--baseline", "docker"},
		`--test: unknown "x"`:          {"path", "--test", "x"},
		"--rounds 0: must be":          {"encap", "--rounds", "0"},
		"choose one":                   {"show", "--json", "--markdown", "report.json"},
		"no such file":                 {"path", "--compare", "/nonexistent.json"},
	} {
		out, err := benchCommand(args...).CombinedOutput()
		if err == nil || !strings.Contains(string(out), want) {
			t.Errorf("%q: %v: %s", args, err, out)
		}
	}
}
