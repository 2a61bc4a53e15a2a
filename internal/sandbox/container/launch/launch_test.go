package launch

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// run executes a launcher in a child process.
func run(t *testing.T, l *Launcher, argv ...string) (string, error) {
	t.Helper()
	f, err := l.File()
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	cmd := &exec.Cmd{Path: fmt.Sprintf("/proc/self/fd/%d", f.Fd()), Args: argv, Env: []string{"LAUNCHED=yes"}}
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func TestArgumentsAndEnvironment(t *testing.T) {
	out, err := run(t, New("/bin/sh"), "sh", "-c", `echo "$0|$1|$2|$LAUNCHED"`, "a", "b c", "")
	if err != nil || out != "a|b c||yes\n" {
		t.Errorf("%q, %v", out, err)
	}
}

func TestReplacedArgument(t *testing.T) {
	for _, replacement := range [][]string{{"sh"}, {"sh", "-c", `echo "$0|$1|$2|$LAUNCHED"`, "x"}} {
		l := New("/bin/sh")
		l.ReplaceArg0(replacement...)
		given, want := []string{"lost", "a", "b c"}, "x|a|b c|yes\n"
		if len(replacement) == 1 {
			given, want = []string{"lost", "-c", "echo $0"}, "sh\n"
		}
		if out, err := run(t, l, given...); err != nil || out != want {
			t.Errorf("%q: %q, %v", replacement, out, err)
		}
	}
}

// TestResults writes to the file that the previous call has opened.
func TestResults(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	l := New("/bin/cat")
	at := unix.AT_FDCWD
	l.Call("open", unix.SYS_OPENAT, at, []byte(path+"\x00"), unix.O_WRONLY|unix.O_CREAT, 0o600)
	l.Call("write", unix.SYS_WRITE, Result, []byte("written"), 7)
	if out, err := run(t, l, "cat", path); err != nil || out != "written" {
		t.Errorf("%q, %v", out, err)
	}
}

// Results can be used by later calls: a process in its own user namespace, with another
// user ID, uses three files that exist only then.
func TestNewUser(t *testing.T) {
	l := New("/usr/bin/id")
	l.Call("make a user namespace", unix.SYS_UNSHARE, unix.CLONE_NEWUSER)
	at := unix.AT_FDCWD
	for _, f := range []struct{ name, text string }{
		{"setgroups", "deny"},
		{"uid_map", fmt.Sprintf("4711 %d 1", os.Geteuid())},
		{"gid_map", fmt.Sprintf("4712 %d 1", os.Getegid())},
	} {
		l.Call("open "+f.name, unix.SYS_OPENAT, at, []byte("/proc/self/"+f.name+"\x00"), unix.O_WRONLY)
		l.Call("write "+f.name, unix.SYS_WRITE, Result, []byte(f.text), len(f.text))
	}
	out, err := run(t, l, "id")
	if err != nil || !strings.HasPrefix(out, "uid=4711 gid=4712") {
		t.Errorf("%q, %v", out, err)
	}
}

func TestFailures(t *testing.T) {
	l := New("/bin/true")
	l.Call("close a file that is not open", unix.SYS_CLOSE, 999)
	if out, err := run(t, l, "true"); err == nil || out != "cannot close a file that is not open\n" {
		t.Errorf("a failing call: %q, %v", out, err)
	}
	if out, err := run(t, New("/etc/hostname"), "x"); err == nil || !strings.HasPrefix(out, "exec /etc/hostname: ") {
		t.Errorf("what is no program: %q, %v", out, err)
	}
	l = New("/bin/true")
	l.Call("x", 0, 1.5)
	if _, err := l.File(); err == nil {
		t.Error("a fraction is an argument")
	}
}

// TestSupervise: the launcher forwards signals to its child, and ends as it does.
func TestSupervise(t *testing.T) {
	for script, want := range map[string]int{
		"exit 7":        7,
		"kill -KILL $$": 128 + int(unix.SIGKILL),
		"(exit 3) & :":  0,
		`trap "exit 5" USR1; kill -USR1 $PPID; while :; do sleep 0.01; done`: 5,
	} {
		l := New("/bin/sh")
		l.Supervise(false)
		_, err := run(t, l, "sh", "-c", script)
		code := 0
		if exit, ok := errors.AsType[*exec.ExitError](err); ok {
			code = exit.ExitCode()
		}
		if code != want {
			t.Errorf("%s: exit status %d, want %d", script, code, want)
		}
	}
}
