//go:build linux

package background

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/statedir"
)

// kindEnv makes the test binary run childMain.
const kindEnv = "OVND_TEST_CHILD"

func TestMain(m *testing.M) {
	if kind := os.Getenv(kindEnv); kind != "" {
		childMain(kind)
	}
	os.Exit(m.Run())
}

// childMain replaces a node in the background.
func childMain(kind string) {
	stop := make(chan os.Signal, 1)
	signal.Notify(stop, unix.SIGTERM)
	time.AfterFunc(time.Minute, func() { os.Exit(8) }) // even if the test was killed
	fmt.Fprintln(os.Stderr, "child:", kind, strings.Join(os.Args[1:], " "), os.Getpid())
	report, err := openReport()
	_, left := unix.FcntlInt(shellFD, unix.F_GETFD, 0)
	if err != nil || closeInheritedFiles() != nil || os.Getenv(ReadyEnv) != "" || left == nil {
		os.Exit(9)
	}
	if flags, err := unix.FcntlInt(3, unix.F_GETFD, 0); err != nil || flags&unix.FD_CLOEXEC == 0 {
		os.Exit(9) // child processes of the node would inherit it
	}
	switch kind {
	case "ready":
		report.send(Report{Ready: true})
		<-stop
	case "chatter": // 1¼ times the size limit of the log
		log := StandardError(pathsOf(os.Stderr))
		for range maxLog * 5 / 4 / 1024 {
			_, _ = log.Write(append(bytes.Repeat([]byte("x"), 1023), '\n'))
		}
		fmt.Fprintln(os.Stderr, "the last word")
		report.send(Report{Ready: true})
		<-stop
	case "fail":
		report.send(Report{Error: "port 4789 is taken"})
		os.Exit(1)
	case "die":
		os.Exit(3)
	case "hang":
		<-stop
	}
	os.Exit(0)
}

// pathsOf returns the paths of the node with the log f.
func pathsOf(f *os.File) statedir.Paths {
	name, err := os.Readlink(fmt.Sprintf("/proc/self/fd/%d", f.Fd()))
	if err != nil {
		panic(err)
	}
	paths, err := statedir.Resolve(filepath.Dir(name))
	if err != nil {
		panic(err)
	}
	return paths
}

func privateDir(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	if err := os.Chmod(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	return dir
}

// shellFD is a file that the test's shell has left open.
const shellFD = 50

// startChild starts this program in the background as a child of this kind.
func startChild(t *testing.T, kind string) (paths statedir.Paths, err error) {
	t.Helper()
	paths, err = statedir.Resolve(privateDir(t))
	if err != nil {
		t.Fatal(err)
	}
	if err := unix.Dup3(0, shellFD, 0); err != nil {
		t.Fatal(err)
	}
	defer unix.Close(shellFD)
	t.Setenv(kindEnv, kind)
	return paths, Start(t.Context(), []string{"up", "--hostname", "h"}, os.Environ(), "", paths)
}

// childPID reads the child's process ID from the log.
func childPID(t *testing.T, paths statedir.Paths, kind string) int {
	t.Helper()
	log, err := os.ReadFile(paths.LogFile + ".1")
	if err != nil {
		log, err = os.ReadFile(paths.LogFile)
	}
	if err != nil {
		t.Fatal(err)
	}
	first, _, _ := strings.Cut(string(log), "\n")
	rest, ok := strings.CutPrefix(first, "child: "+kind+" up --hostname h --foreground ")
	pid, err := strconv.Atoi(strings.TrimSpace(rest))
	if !ok || err != nil {
		t.Fatalf("the log begins with %q", first)
	}
	return pid
}

func gone(pid int) bool { return errors.Is(unix.Kill(pid, 0), unix.ESRCH) }

func TestStartInBackground(t *testing.T) {
	paths, err := startChild(t, "ready")
	if err != nil {
		t.Fatal(err)
	}
	pid := childPID(t, paths, "ready")
	if sid, err := unix.Getsid(pid); err != nil || sid != pid {
		t.Errorf("session %d of %d, %v: want one of its own", sid, pid, err)
	}
	if info, err := os.Stat(paths.LogFile); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("log: %v %v, want mode 0600", info, err)
	}
	if err := unix.Kill(pid, unix.SIGTERM); err != nil {
		t.Fatal(err)
	}
	if _, err := unix.Wait4(pid, nil, 0, nil); err != nil { // it is our child
		t.Error(err)
	}
}

func TestStartInBackgroundFails(t *testing.T) {
	paths, err := startChild(t, "fail")
	if err == nil || err.Error() != "port 4789 is taken" {
		t.Errorf("%v, want the node's own words", err)
	}
	if pid := childPID(t, paths, "fail"); !gone(pid) {
		t.Errorf("process %d is still there", pid)
	}
	paths, err = startChild(t, "die")
	if want := "the node ended before it was ready (exit status 3): see " + paths.LogFile; err == nil || err.Error() != want {
		t.Errorf("%v, want %s", err, want)
	}
}

func TestStartInBackgroundInterrupted(t *testing.T) {
	paths, err := statedir.Resolve(privateDir(t))
	if err != nil {
		t.Fatal(err)
	}
	t.Setenv(kindEnv, "hang")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	go func() {
		for ctx.Err() == nil { // until the child runs
			if log, _ := os.ReadFile(paths.LogFile); len(log) > 0 {
				cancel()
			}
			time.Sleep(time.Millisecond)
		}
	}()
	if err := Start(ctx, []string{"up", "--hostname", "h"}, os.Environ(), "", paths); err == nil || err.Error() != "interrupted: the node was stopped" {
		t.Error(err)
	}
	if pid := childPID(t, paths, "hang"); !gone(pid) {
		t.Errorf("process %d is still there", pid)
	}
}

func TestLogDoesNotGrowForEver(t *testing.T) {
	paths, err := statedir.Resolve(privateDir(t))
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(paths.LogFile, make([]byte, maxLog+1), 0o600); err != nil {
		t.Fatal(err)
	}
	log, err := openLog(paths)
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	now, err := log.Stat()
	if err != nil {
		t.Fatal(err)
	}
	old, err := os.Stat(paths.LogFile + ".1")
	if err != nil || now.Size() != 0 || old.Size() != maxLog+1 {
		t.Errorf("log of %v bytes, old one %v, %v", now.Size(), old, err)
	}
}

// TestLogWhileItRuns: the log is limited while the node runs, too.
func TestLogWhileItRuns(t *testing.T) {
	paths, err := startChild(t, "chatter")
	if err != nil {
		t.Fatal(err)
	}
	pid := childPID(t, paths, "chatter")
	defer unix.Wait4(pid, nil, 0, nil)
	defer unix.Kill(pid, unix.SIGTERM)
	now, err := os.Stat(paths.LogFile)
	old, oldErr := os.Stat(paths.LogFile + ".1")
	if err != nil || oldErr != nil || now.Size() == 0 || now.Size() > maxLog/2 || old.Size() < maxLog || old.Size() > maxLog+4096 {
		t.Errorf("log of %v bytes, old one %v, %v", now, old, errors.Join(err, oldErr))
	}
	log, err := os.ReadFile(paths.LogFile)
	if err != nil || !strings.HasSuffix(string(log), "the last word\n") {
		t.Errorf("the log ends with %.100q, %v", log[max(len(log)-100, 0):], err)
	}
}
