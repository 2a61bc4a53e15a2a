package sandbox

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
)

// startTestTask starts a task and returns its session when the node has accepted it.
func startTestTask(t *testing.T, n *fakeNode, s Spec, task Task) *Session {
	t.Helper()
	if task.Log.Path == "" {
		task.Log.Path = filepath.Join(t.TempDir(), "log")
	}
	task.Env = append(task.Env, "PATH="+os.Getenv("PATH")+":/usr/sbin:/sbin")
	c, err := Start(t.Context(), s, task, nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = syscall.Kill(c.PID, unix.SIGKILL)
		<-c.Done
	})
	return n.session(s.ID)
}

// session waits until the sandbox is attached.
func (n *fakeNode) session(id string) *Session {
	n.t.Helper()
	// Do not check whether it is still attached: a short command may have ended.
	n.wait("the sandbox is attached", func() bool { return n.sessions[id] != nil })
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.sessions[id]
}

func waitFor(t *testing.T, what string, c <-chan struct{}) {
	t.Helper()
	select {
	case <-c:
	case <-time.After(patience):
		t.Fatalf("waited in vain: %s", what)
	}
}

func readTestLog(t *testing.T, cfg LogConfig, o LogOptions) string {
	t.Helper()
	var b strings.Builder
	if err := ReadLogs(t.Context(), cfg, o, func(l LogLine) error {
		fmt.Fprintf(&b, "%d:%s", l.Stream, l.Data)
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	return b.String()
}

func TestTask(t *testing.T) {
	n := newFakeNode(t)
	log := LogConfig{Path: filepath.Join(t.TempDir(), "log")}
	s := startTestTask(t, n, n.spec(3), Task{Args: []string{"sh", "-c", "echo out $X; pwd; echo err >&2; exit 3"}, Env: []string{"X=1"}, Log: log})
	waitFor(t, "the task ends", s.Exited())
	if st := s.ExitStatus(); st.Code != 3 || st.Error != "" {
		t.Errorf("exit status %+v", st)
	}
	// The order of data from two pipes is undefined.
	if got := readTestLog(t, log, LogOptions{Stdout: true, Tail: -1}); got != "1:out 1\n1:/\n" {
		t.Errorf("stdout:\n%s", got)
	}
	if got := readTestLog(t, log, LogOptions{Stderr: true, Tail: -1}); got != "2:err\n" {
		t.Errorf("stderr:\n%s", got)
	}
	if got := readTestLog(t, log, LogOptions{Stdout: true, Tail: 1}); got != "1:/\n" {
		t.Errorf("last line of stdout: %q", got)
	}
}

func TestTaskThatCannotRun(t *testing.T) {
	n := newFakeNode(t)
	s := startTestTask(t, n, n.spec(3), Task{Args: []string{"no-such-program"}})
	waitFor(t, "the task ends", s.Exited())
	if st := s.ExitStatus(); st.Code != ExitNotFound || !strings.Contains(st.Error, "no-such-program") {
		t.Errorf("exit status %+v", st)
	}
}

// TestTaskOutlivesNode: a node is killed and another takes over. The task ends before,
// between and after.
func TestTaskOutlivesNode(t *testing.T) {
	n := newFakeNode(t)
	spec := n.spec(3)
	flag := filepath.Join(t.TempDir(), "flag")
	s := startTestTask(t, n, spec, Task{Args: []string{"sh", "-c", "while ! test -e " + flag + "; do sleep 0.05; done; exit 5"}})
	waitFor(t, "the task runs", s.Started())
	pid, started := s.Command()
	if pid == 0 || syscall.Kill(pid, 0) != nil {
		t.Fatalf("process ID %d", pid)
	}
	n.stop()
	n.start()
	s = n.session(spec.ID)
	waitFor(t, "the new node knows that it runs", s.Started())
	if again, at := s.Command(); again != pid || !at.Equal(started) {
		t.Errorf("process %d of %v, was %d of %v", again, at, pid, started)
	}
	n.stop()
	if err := os.WriteFile(flag, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for syscall.Kill(pid, 0) == nil {
		time.Sleep(10 * time.Millisecond)
	}
	n.start()
	s = n.session(spec.ID)
	waitFor(t, "the next node hears of the end", s.Exited())
	if st := s.ExitStatus(); st.Code != 5 {
		t.Errorf("exit status %+v", st)
	}
}

func TestTaskWithoutNodeIsKilled(t *testing.T) {
	n := newFakeNode(t)
	s := startTestTask(t, n, n.spec(3), Task{Args: []string{"sh", "-c", "trap '' TERM; while :; do sleep 0.1; done"}, Orphan: 200 * time.Millisecond})
	waitFor(t, "the task runs", s.Started())
	pid, _ := s.Command()
	n.stop()
	deadline := time.Now().Add(patience)
	for syscall.Kill(pid, 0) == nil {
		if time.Now().After(deadline) {
			t.Fatal("it still runs")
		}
		time.Sleep(10 * time.Millisecond)
	}
	n.start() // for the cleanup
}

func TestStop(t *testing.T) {
	n := newFakeNode(t)
	for _, tc := range []struct {
		script string
		sig    syscall.Signal
		grace  time.Duration
		code   int
	}{
		{"exec sleep 1000", unix.SIGTERM, time.Minute, 128 + 15},
		{"trap 'exit 9' QUIT; echo ready; while :; do sleep 0.05; done", unix.SIGQUIT, time.Minute, 9},
		{"trap '' TERM; echo ready; while :; do sleep 0.05; done", unix.SIGTERM, 200 * time.Millisecond, 128 + 9},
	} {
		log := LogConfig{Path: filepath.Join(t.TempDir(), "log")}
		s := startTestTask(t, n, n.spec(3), Task{Args: []string{"sh", "-c", tc.script}, Log: log})
		waitFor(t, "the task runs", s.Started())
		if strings.Contains(tc.script, "ready") {
			n.wait("the trap is set", func() bool {
				return strings.Contains(readTestLog(t, log, LogOptions{Stdout: true, Tail: -1}), "ready")
			})
		}
		if err := s.Stop(tc.sig, tc.grace); err != nil {
			t.Fatal(err)
		}
		waitFor(t, "the task ends", s.Exited())
		if st := s.ExitStatus(); st.Code != tc.code {
			t.Errorf("%s: exit status %+v, want %d", tc.script, st, tc.code)
		}
	}
}

// TestStopWithoutShim: a task ends although its shim does nothing any more.
func TestStopWithoutShim(t *testing.T) {
	defer func(before time.Duration) { killTimeout = before }(killTimeout)
	killTimeout = 100 * time.Millisecond
	n := newFakeNode(t)
	spec := n.spec(3)
	s := startTestTask(t, n, spec, Task{Args: []string{"sleep", "1000"}})
	waitFor(t, "the task runs", s.Started())
	pid, _ := s.Command()
	if err := syscall.Kill(n.pid(spec.ID), unix.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	if err := s.Stop(unix.SIGTERM, 0); err != nil {
		t.Error(err)
	}
	waitFor(t, "the init is killed", s.Done())
	n.wait("the command ends", func() bool { return errors.Is(syscall.Kill(pid, 0), unix.ESRCH) })
}

// The process that starts tasks keeps no thread for each of them.
func TestThreads(t *testing.T) {
	const tasks = 16
	n := newFakeNode(t)
	for i := range tasks {
		s := startTestTask(t, n, n.spec(3+i), Task{Args: []string{"sleep", "1000"}})
		waitFor(t, "the task runs", s.Started())
	}
	// Threads are never ended, so count those that wait for a child: earlier tests have left others.
	stacks := make([]byte, 1<<22)
	stacks = stacks[:runtime.Stack(stacks, true)]
	if blocked := bytes.Count(stacks, []byte(" [syscall")); blocked >= tasks/2 {
		t.Errorf("%d goroutines are in system calls beside %d tasks:\n%s", blocked, tasks, stacks)
	}
}

func TestExec(t *testing.T) {
	n := newFakeNode(t)
	s := startTestTask(t, n, n.spec(3), Task{Args: []string{"sleep", "1000"}, Env: []string{"A=1", "C=3"}})
	waitFor(t, "the task runs", s.Started())
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	p, err := s.Exec(t.Context(), Exec{Args: []string{"sh", "-c", "echo $A $B $C; exit 7"}, Env: []string{"B=2", "C"}, Stdout: w})
	w.Close()
	if err != nil {
		t.Fatal(err)
	}
	out, err := io.ReadAll(r)
	if err != nil || string(out) != "1 2\n" {
		t.Errorf("exec printed %q, %v", out, err)
	}
	if st, err := p.Wait(t.Context()); err != nil || st.Code != 7 {
		t.Errorf("exec ended with %+v, %v", st, err)
	}
	_, err = s.Exec(t.Context(), Exec{Args: []string{"no-such-program"}})
	if protocol.ExitCode(err) != ExitNotFound {
		t.Errorf("exec of nothing: %v", err)
	}
	p, err = s.Exec(t.Context(), Exec{Args: []string{"sleep", "1000"}})
	if err != nil {
		t.Fatal(err)
	}
	if err := p.Signal(unix.SIGKILL); err != nil {
		t.Fatal(err)
	}
	if st, err := p.Wait(t.Context()); err != nil || st.Signal != 9 {
		t.Errorf("killed exec ended with %+v, %v", st, err)
	}
}

func TestExecTerminal(t *testing.T) {
	n := newFakeNode(t)
	s := startTestTask(t, n, n.spec(3), Task{Args: []string{"sleep", "1000"}})
	waitFor(t, "the task runs", s.Started())
	master, slave, err := sys.OpenPTY()
	if err != nil {
		t.Fatal(err)
	}
	defer master.Close()
	p, err := s.Exec(t.Context(), Exec{Args: []string{"sh", "-c", "tty >/dev/null && echo terminal </dev/tty"}, TTY: true, Stdin: slave, Stdout: slave, Stderr: slave})
	slave.Close()
	if err != nil {
		t.Fatal(err)
	}
	out, _ := io.ReadAll(master) // ends with EIO
	if string(out) != "terminal\r\n" {
		t.Errorf("exec printed %q", out)
	}
	if st, err := p.Wait(t.Context()); err != nil || st.Code != 0 {
		t.Errorf("exec ended with %+v, %v", st, err)
	}
}

// TestTaskSurroundings tests the options that a task has in addition to those of a
// command.
func TestTaskSurroundings(t *testing.T) {
	n := newFakeNode(t)
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "file"), []byte("mounted\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	log := LogConfig{Path: filepath.Join(t.TempDir(), "log")}
	spec := n.spec(3)
	spec.Resolver = true
	s := startTestTask(t, n, spec, Task{
		Args:    []string{"sh", "-c", "cat /run/data/file; touch /run/data/x || echo read-only; cat /run/secrets/key; ulimit -n; tty || echo no tty"},
		Mounts:  []Mount{{Source: dir, Target: "/run/data", ReadOnly: true}},
		Files:   []File{{Target: "/run/secrets/key", Data: []byte("secret\n"), Mode: 0o400}},
		Ulimits: []Ulimit{{Name: "nofile", Soft: 77, Hard: 99}}, Log: log,
	})
	waitFor(t, "the task ends", s.Exited())
	got := readTestLog(t, log, LogOptions{Stdout: true, Tail: -1})
	if got != "1:mounted\n1:read-only\n1:secret\n1:77\n1:not a tty\n1:no tty\n" {
		t.Errorf("the task prints:\n%s", got)
	}
}

// Mount targets that do not exist on the host are created in the sandbox only.
func TestPrivateTargets(t *testing.T) {
	n := newFakeNode(t)
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "file"), []byte("mounted\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	log := LogConfig{Path: filepath.Join(t.TempDir(), "log")}
	list := func() (there []string) {
		for _, path := range []string{"/ovnd-config", "/ovnd-data", "/srv/ovnd", "/usr/ovnd", "/run/secrets"} {
			if _, err := os.Lstat(path); err == nil {
				there = append(there, path)
			}
		}
		return there
	}
	before := list()
	script := `cat /ovnd-config /ovnd-data/deep/file /srv/ovnd/file /usr/ovnd/file /run/secrets/key "$0"/file "$0"/new/file
ls /usr/bin/env /proc/self/exe; touch "$0"/written; ls -A /tmp >/dev/null && hostname`
	s := startTestTask(t, n, n.spec(3), Task{
		Args: []string{"sh", "-c", script, dir},
		Mounts: []Mount{
			{Source: dir, Target: "/ovnd-data/deep"},
			{Source: dir, Target: "/srv/ovnd"},
			{Source: dir, Target: "/usr/ovnd"},
			{Source: dir, Target: dir + "/new"},
		},
		Files: []File{
			{Target: "/ovnd-config", Data: []byte("config\n"), Mode: 0o444},
			{Target: "/run/secrets/key", Data: []byte("secret\n"), Mode: 0o400},
		},
		Log: log,
	})
	waitFor(t, "the task ends", s.Exited())
	want := "config\nmounted\nmounted\nmounted\nsecret\nmounted\nmounted\n/proc/self/exe\n/usr/bin/env\n000000000000\n"
	if got := strings.ReplaceAll(readTestLog(t, log, LogOptions{Stdout: true, Tail: -1}), "1:", ""); got != want {
		t.Errorf("the task prints:\n%s\n%s", got, readTestLog(t, log, LogOptions{Stderr: true, Tail: -1}))
	}
	if _, err := os.Stat(filepath.Join(dir, "written")); err != nil {
		t.Errorf("the host's /tmp is not the task's: %v", err)
	}
	if after := list(); !slices.Equal(before, after) {
		t.Errorf("the host has now %q, had %q", after, before)
	}
	bad := Task{Args: []string{"true"}, Files: []File{{Target: "/tmp/x"}}, Log: log}
	if _, err := Start(t.Context(), n.spec(4), bad, nil); err == nil || !strings.Contains(err.Error(), "choose another") {
		t.Errorf("a file in /tmp: %v", err)
	}
}

// TestSocketOfNode: a task mounts one entry of a hidden directory, which is replaced while
// the task runs. The target is a symbolic link.
func TestSocketOfNode(t *testing.T) {
	n := newFakeNode(t)
	dir := t.TempDir()
	hidden, shared := filepath.Join(dir, "state"), filepath.Join(dir, "state/run/shared")
	target := filepath.Join(dir, "link.sock")
	if err := errors.Join(os.MkdirAll(shared, 0o700), os.Symlink("missing/nowhere", target), os.Mkdir(filepath.Join(dir, "real"), 0o755),
		os.Symlink("real", filepath.Join(dir, "linked"))); err != nil {
		t.Fatal(err)
	}
	put := func(text string) {
		t.Helper()
		entry := filepath.Join(shared, "entry")
		if err := errors.Join(os.RemoveAll(entry), os.WriteFile(entry, []byte(text), 0o600), os.WriteFile(filepath.Join(hidden, "key"), nil, 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	put("first")
	s := startTestTask(t, n, n.spec(3), Task{
		Args: []string{"sleep", "1000"}, Private: []string{filepath.Join(hidden, "run"), hidden},
		Sysctls: map[string]string{"net.ipv4.ip_default_ttl": "77"},
		Mounts: []Mount{
			{Source: shared, Entry: "entry", Target: target},
			{Source: shared, Entry: "entry", Target: "/run/ovnd-test/entry"},
			{Source: "/etc", Target: filepath.Join(dir, "linked")},
		},
	})
	waitFor(t, "the task runs", s.Started())
	script := `cat "$0/link.sock" /run/ovnd-test/entry; ls "$0/state"; cat /proc/sys/net/ipv4/ip_default_ttl; test -e "$0/real/passwd" && echo mounted`
	for _, text := range []string{"first", "second"} {
		put(text)
		if got := execOutput(t, s, Command{Args: []string{"sh", "-c", script, dir}}); got != text+text+"entry\n77\nmounted" {
			t.Errorf("the task sees %q", got)
		}
	}
}

// The command and other executed commands run in the task's cgroup. The shim does not.
func TestCgroup(t *testing.T) {
	group := ""
	for _, top := range []string{"/sys/fs/cgroup/unified", "/sys/fs/cgroup"} {
		dir := filepath.Join(top, fmt.Sprintf("ovnd-test-%d", os.Getpid()))
		if _, err := os.Stat(filepath.Join(top, "cgroup.controllers")); err == nil && os.Mkdir(dir, 0o755) == nil {
			group = dir
			break
		}
	}
	if group == "" {
		t.Skip("no cgroup can be made here")
	}
	t.Cleanup(func() { _ = os.Remove(group) }) // may be left over from a failed test
	n := newFakeNode(t)
	s := startTestTask(t, n, n.spec(3), Task{Args: []string{"sleep", "1000"}, Cgroup: group, Ulimits: []Ulimit{{Name: "core", Soft: 0, Hard: 0}}})
	waitFor(t, "the task runs", s.Started())
	name := filepath.Base(group)
	if got := execOutput(t, s, Command{Args: []string{"cat", "/proc/self/cgroup"}}); !strings.Contains(got, "0::/"+name) {
		t.Errorf("a command beside it is in %s", got)
	}
	pid, _ := s.Command()
	if b, err := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", pid)); err != nil || !strings.Contains(string(b), name) {
		t.Errorf("the command is in %s, %v", b, err)
	}
	if b, _ := os.ReadFile(filepath.Join(group, "cgroup.procs")); strings.TrimSpace(string(b)) != fmt.Sprint(pid) {
		t.Errorf("in the cgroup are %q, want %d alone", b, pid)
	}
	if err := s.Stop(unix.SIGKILL, 0); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "the task ends", s.Exited())
	n.wait("the cgroup is empty", func() bool { return os.Remove(group) == nil })
}

// Standard files are in blocking mode, as programs expect, and can be a terminal.
func TestTaskInput(t *testing.T) {
	n := newFakeNode(t)
	for _, task := range []Task{
		{OpenStdin: true, Args: []string{"sh", "-c", "echo ready; read x; echo ended"}},
		{TTY: true, Rows: 33, Columns: 99, Args: []string{"sh", "-c", "tty >/dev/null && [ \"$(stty size)\" = '33 99' ] && echo ready; stty size >/dev/null </dev/tty && read x; echo ended"}},
	} {
		task.Log.Path = filepath.Join(t.TempDir(), "log")
		s := startTestTask(t, n, n.spec(3), task)
		printed := func() string { return readTestLog(t, task.Log, LogOptions{Stdout: true, Tail: -1}) }
		n.wait("it is ready", func() bool { return strings.Contains(printed(), "ready") })
		select {
		case <-s.Exited():
			t.Errorf("ended without input: %q", printed())
		case <-time.After(100 * time.Millisecond):
		}
		if err := s.Stop(unix.SIGKILL, 0); err != nil {
			t.Fatal(err)
		}
		waitFor(t, "it ends", s.Exited())
		if got := strings.TrimRight(printed(), "\r\n"); got != "1:ready" {
			t.Errorf("printed %q", got)
		}
	}
}

// Limits apply to the task and to commands executed in it, whatever the shim process
// itself needs.
func TestUlimits(t *testing.T) {
	n := newFakeNode(t)
	s := startTestTask(t, n, n.spec(3), Task{
		Args:    []string{"sleep", "1000"},
		Ulimits: []Ulimit{{Name: "nofile", Soft: 5, Hard: 6}, {Name: "core", Soft: 0, Hard: 0}},
	})
	waitFor(t, "the task runs", s.Started())
	for range 10 {
		if got := execOutput(t, s, Command{Args: []string{"sh", "-c", "ulimit -n; ulimit -Hn; ulimit -c"}}); got != "5\n6\n0" {
			t.Fatalf("limits are %q", got)
		}
	}
	var own unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &own); err != nil {
		t.Fatal(err)
	}
	// A limit above the node's own becomes equal to that.
	high := startTestTask(t, n, n.spec(5), Task{Args: []string{"sleep", "1000"}, Ulimits: []Ulimit{{Name: "nofile", Soft: -1, Hard: -1}}})
	waitFor(t, "the task runs", high.Started())
	if got := execOutput(t, high, Command{Args: []string{"sh", "-c", "ulimit -n; ulimit -Hn"}}); got != fmt.Sprintf("%d\n%d", own.Max, own.Max) {
		t.Errorf("limits are %q, want %d", got, own.Max)
	}
	for _, u := range []Ulimit{{Name: "nofile", Soft: 2, Hard: 1}, {Name: "speed", Soft: 1, Hard: 1}} {
		if _, err := Start(t.Context(), n.spec(4), Task{Args: []string{"true"}, Ulimits: []Ulimit{u}}, nil); err == nil || !strings.Contains(err.Error(), "--ulimit "+u.Name) {
			t.Errorf("%+v: %v", u, err)
		}
	}
}

// A missing working directory and a missing program are different errors. The directories that
// the shim has open, such as that of the log, are no place for a task.
func TestTaskWorkdir(t *testing.T) {
	n := newFakeNode(t)
	opened := fmt.Sprintf("/proc/self/fd/%d", protocol.LogFD)
	for i, dir := range []string{"/ovnd/none", opened} {
		s := startTestTask(t, n, n.spec(3+i), Task{Args: []string{"true"}, Dir: dir})
		waitFor(t, "the task ends", s.Exited())
		if st := s.ExitStatus(); st.Code != ExitNotExecutable || !strings.Contains(st.Error, "--workdir") {
			t.Errorf("%s: exit status %+v", dir, st)
		}
	}
	s := startTestTask(t, n, n.spec(5), Task{Args: []string{"sleep", "1000"}})
	waitFor(t, "the task runs", s.Started())
	if _, err := s.Exec(t.Context(), Exec{Args: []string{"true"}, Dir: opened}); err == nil || !strings.Contains(err.Error(), "--workdir") {
		t.Errorf("exec: %v", err)
	}
	if _, err := Start(t.Context(), n.spec(6), Task{Args: []string{"true"}, Mounts: []Mount{{Source: "/srv", Target: opened + "/new"}}}, nil); err == nil || !strings.Contains(err.Error(), "open "+opened) {
		t.Errorf("mount: %v", err)
	}
}

// TestDaemon runs a command that goes into the background.
func TestDaemon(t *testing.T) {
	n := newFakeNode(t)
	log := LogConfig{Path: filepath.Join(t.TempDir(), "log")}
	s := startTestTask(t, n, n.spec(3), Task{Args: []string{"sh", "-c", "(sleep 0.1; echo daemon; exec sleep 1000) & exit 0"}, Log: log})
	n.wait("the daemon has written", func() bool {
		return strings.Contains(readTestLog(t, log, LogOptions{Stdout: true, Tail: -1}), "daemon")
	})
	n.wait("the command has ended", func() bool {
		pid, _ := s.Command()
		return pid == 0 || syscall.Kill(pid, 0) != nil
	})
	p, err := s.Exec(t.Context(), Exec{Args: []string{"true"}})
	if err != nil {
		t.Fatal(err)
	}
	if st, err := p.Wait(t.Context()); err != nil || st.Code != 0 {
		t.Errorf("exec ended with %+v, %v", st, err)
	}
	select {
	case <-s.Exited():
		t.Fatal("the task counts as ended while its daemon runs")
	default:
	}
	stopped := time.Now()
	if err := s.Stop(unix.SIGTERM, time.Minute); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "the daemon ends", s.Exited())
	// The result and time are those of the daemon, not of the command that started it.
	if st := s.ExitStatus(); st.Code != 128+15 || st.FinishedAt.Before(stopped) {
		t.Errorf("exit status %+v", st)
	}
}

// Debian's nginx in its default configuration, without arguments, goes into the
// background. Its workers end with it.
func TestNginx(t *testing.T) {
	if _, err := os.Stat("/usr/sbin/nginx"); err != nil {
		t.Skip("nginx is not installed")
	}
	n := newFakeNode(t)
	for _, tc := range []struct {
		sig  syscall.Signal
		code int
	}{{unix.SIGTERM, 0}, {unix.SIGQUIT, 0}, {unix.SIGKILL, 128 + 9}} {
		log := LogConfig{Path: filepath.Join(t.TempDir(), "log")}
		s := startTestTask(t, n, n.spec(3), Task{Args: []string{"nginx"}, Log: log})
		waitFor(t, "nginx runs", s.Started())
		n.wait("nginx serves", func() bool {
			return execOutput(t, s, helper(t, "get", "http://127.0.0.1:80/")) == "200 Welcome to nginx!"
		})
		if err := s.Stop(tc.sig, time.Minute); err != nil {
			t.Fatal(err)
		}
		waitFor(t, "nginx ends", s.Exited())
		if st := s.ExitStatus(); st.Code != tc.code {
			t.Errorf("signal %d: exit status %+v, want %d; log: %s", tc.sig, st, tc.code, readTestLog(t, log, LogOptions{Stdout: true, Stderr: true, Tail: -1}))
		}
	}
}

// execOutput runs a command in the sandbox and returns its output.
func execOutput(t *testing.T, s *Session, c Command) string {
	t.Helper()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	p, err := s.Exec(t.Context(), Exec{Args: c.Args, Env: c.Env, Stdout: w, Stderr: w})
	w.Close()
	if err != nil {
		t.Fatal(err)
	}
	out, err := io.ReadAll(r)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := p.Wait(t.Context()); err != nil {
		t.Fatal(err)
	}
	return strings.TrimSpace(string(out))
}

// TestPrivateDirs: a task cannot see the node's own files by any path, except for
// those that it has mounted. Its shim process still finds the node's socket.
func TestPrivateDirs(t *testing.T) {
	n := newFakeNode(t)
	runtime := filepath.Dir(n.socket)
	state := t.TempDir()
	for _, name := range []string{"key", "given"} {
		if err := os.WriteFile(filepath.Join(state, name), []byte("the "+name+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	log := LogConfig{Path: filepath.Join(t.TempDir(), "log")}
	spec := n.spec(3)
	s := startTestTask(t, n, spec, Task{
		Args: []string{
			"sh", "-c", `
			ls -A "$1"; ls -A "$2"; ls -A "$3"
			umount "$1" 2>/dev/null || unshare -Urm umount "$1" 2>/dev/null || echo covered
			unshare -Urm mount --bind "$(dirname "$1")" /mnt 2>/dev/null && cat "/mnt/$(basename "$1")/key"
			cat "$1/key" "$4" /tmp/given/given; sleep 1000`,
			"sh", state, runtime, "/tmp/above/" + filepath.Base(state), "/srv-given",
		},
		Private: []string{runtime, state},
		Mounts: []Mount{
			{Source: filepath.Join(state, "given"), Target: "/srv-given"},
			{Source: filepath.Dir(state), Target: "/tmp/above"},
			{Source: state, Target: "/tmp/given"},
		},
		Log: log,
	})
	waitFor(t, "the task runs", s.Started())
	n.wait("it has looked everywhere", func() bool {
		return strings.Count(readTestLog(t, log, LogOptions{Stdout: true, Tail: -1}), "the given") == 2
	})
	out := readTestLog(t, log, LogOptions{Stdout: true, Tail: -1})
	if want := "1:covered\n1:the given\n1:the given\n"; out != want {
		t.Errorf("the task sees\n%s\nwant\n%s", out, want)
	}
	n.stop()
	n.start()
	waitFor(t, "the next node knows that it runs", n.session(spec.ID).Started())
}

// A node tells a shim that is slow from one that the machine refuses.
func TestSlowShim(t *testing.T) {
	control, theirs, err := protocol.ControlPair()
	if err != nil {
		t.Fatal(err)
	}
	defer theirs.Close()
	if err := awaitShim(t.Context(), control, time.Millisecond); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("error %v, want %v", err, os.ErrDeadlineExceeded)
	}
}
