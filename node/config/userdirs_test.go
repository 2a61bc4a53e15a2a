package config

import (
	"bufio"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/ovnd/ovnd/internal/disk/statedir"
)

// newTestDirs returns the directories of a node that has run before.
func newTestDirs(t *testing.T, dir string) Paths {
	t.Helper()
	p, err := ResolvePaths(dir)
	if err != nil {
		t.Fatal(err)
	}
	f, err := lockDirs(p)
	if err != nil {
		t.Fatal(err)
	}
	f.Close()
	return p
}

// TestUserDirs checks which directories tasks must not see.
func TestUserDirs(t *testing.T) {
	dir := t.TempDir()
	u := userDirs{filepath.Join(dir, "nodes")}
	own, other := newTestDirs(t, filepath.Join(dir, "n1")), newTestDirs(t, filepath.Join(dir, "n2"))
	removed, reused := newTestDirs(t, filepath.Join(dir, "n3")), newTestDirs(t, filepath.Join(dir, "n4"))
	images := filepath.Join(dir, "images")
	if err := errors.Join(os.Mkdir(images, 0o755), ownImageDir(images)); err != nil {
		t.Fatal(err)
	}
	if st, err := os.Stat(images); err != nil || st.Mode().Perm() != 0o700 {
		t.Errorf("the directory for images is %v, %v", st.Mode(), err)
	}
	link := filepath.Join(dir, "link")
	if err := errors.Join(os.Symlink(images, link), ownImageDir(link)); err == nil {
		t.Error("the directory for images may be a link")
	}
	for _, p := range []Paths{own, other, removed, reused} {
		if err := u.add(p, map[string]string{other.StateDir: images}[p.StateDir]); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.RemoveAll(removed.StateDir); err != nil {
		t.Fatal(err)
	}
	if err := os.Remove(statedir.LockFile.In(reused.StateDir)); err != nil {
		t.Fatal(err)
	}
	want := []string{own.RuntimeDir, other.RuntimeDir, images, own.StateDir, other.StateDir, u.dir}
	if got := u.private(own); !slices.Equal(got, want) {
		t.Errorf("private directories are %v, want %v", got, want)
	}
	if n := len(u.list()); n != 2 {
		t.Errorf("%d nodes are listed, want 2", n)
	}
}

// TestHideFromRunningTask hides a directory from a process in namespaces like those of a
// task, even if a bind mount shows it a second time, or only that.
func TestHideFromRunningTask(t *testing.T) {
	for name, script := range map[string]string{
		"program of the machine":              `mount -t tmpfs none nodes && mount --bind home above && echo ready && read go; ls home/n2 above/n2; echo end; read go`,
		"container":                           `mount --bind "$0" /mnt && mount -t tmpfs none /mnt/nodes && mount -t tmpfs none "$0" && echo ready && read go; ls /mnt/home/n2; echo end; read go`,
		"container without the list of nodes": `mount --bind home /mnt && mount -t tmpfs ovnd above && echo ready && read go; ls /mnt/n2; echo end; read go`,
		// A container without subordinate IDs runs a user other than root in this way.
		"nested user namespace": `mount -t tmpfs none nodes && exec unshare --user --map-root-user sh -c 'echo ready && read go; ls home/n2; echo end; read go'`,
	} {
		t.Run(name, func(t *testing.T) { testHide(t, script) })
	}
}

// A mount namespace of the node's own user namespace is not a task's. Only root can have one.
func TestHideOnlyFromTasks(t *testing.T) {
	dir := t.TempDir()
	pid, _, _ := startScript(t, dir, `mount -t tmpfs ovnd "$0" && echo ready && read go`, &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS})
	if tasks := tasksWithout(dir); slices.Contains(tasks, taskView{pid}) {
		t.Errorf("process %d is among the tasks %v", pid, tasks)
	}
}

// startScript runs a script in dir until the test ends, and waits for its line "ready". It skips
// the test if this user cannot make the namespaces.
func startScript(t *testing.T, dir, script string, namespaces *syscall.SysProcAttr) (pid int, in io.Writer, lines *bufio.Scanner) {
	t.Helper()
	cmd := exec.Command("sh", "-c", `cd "$0" && `+script, dir)
	cmd.SysProcAttr = namespaces
	stdin, inErr := cmd.StdinPipe()
	stdout, outErr := cmd.StdoutPipe()
	if inErr != nil || outErr != nil {
		t.Fatal(inErr, outErr)
	}
	if err := cmd.Start(); err != nil {
		t.Skipf("this user cannot make the namespaces: %v", err)
	}
	t.Cleanup(func() {
		_ = stdin.Close()
		_ = cmd.Wait()
	})
	lines = bufio.NewScanner(stdout)
	if !lines.Scan() || lines.Text() != "ready" {
		t.Fatalf("the script has not mounted its directories: %q", lines.Text())
	}
	return cmd.Process.Pid, stdin, lines
}

func testHide(t *testing.T, script string) {
	dir := t.TempDir()
	for _, sub := range []string{"nodes", "home/n2", "above"} {
		if err := os.MkdirAll(filepath.Join(dir, sub), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	state := filepath.Join(dir, "home", "n2")
	if err := os.WriteFile(filepath.Join(state, "key"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	pid, in, lines := startScript(t, dir, script, &syscall.SysProcAttr{
		Cloneflags:  syscall.CLONE_NEWUSER | syscall.CLONE_NEWNS,
		UidMappings: []syscall.SysProcIDMap{{HostID: os.Getuid(), Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{HostID: os.Getgid(), Size: 1}},
	})
	tasks := tasksWithout(filepath.Join(dir, "nodes"))
	if !slices.Contains(tasks, taskView{pid}) { // others are containers of other tests
		t.Fatalf("found tasks %v, want process %d", tasks, pid)
	}
	if err := (taskView{pid}).hide(state); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(filepath.Join(state, "key")); err != nil {
		t.Errorf("the directory is hidden here too: %v", err)
	}
	if _, err := in.Write([]byte("go\n")); err != nil {
		t.Fatal(err)
	}
	var seen []string
	for lines.Scan() && lines.Text() != "end" {
		seen = append(seen, lines.Text())
	}
	if strings.Contains(strings.Join(seen, " "), "key") || lines.Text() != "end" {
		t.Errorf("the task sees %q", seen)
	}
}
