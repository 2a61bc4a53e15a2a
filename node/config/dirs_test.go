package config

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/jsonfile"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/host/localsock"
)

func TestResolvePaths(t *testing.T) {
	t.Setenv("XDG_STATE_HOME", "/home/u/state")
	runtime := t.TempDir() // only a directory of this user counts
	t.Setenv("XDG_RUNTIME_DIR", runtime)
	p, err := ResolvePaths("/srv/n2")
	if err != nil {
		t.Fatal(err)
	}
	if p.StateDir != "/srv/n2" || p.APISocket != "/srv/n2/run/ovnd.sock" {
		t.Errorf("with --state-dir: %+v", p)
	}
	if os.Geteuid() != 0 {
		if p, err = ResolvePaths(""); err != nil || p.StateDir != "/home/u/state/ovnd" || p.APISocket != runtime+"/ovnd/ovnd.sock" {
			t.Errorf("default: %+v, %v", p, err)
		}
	}
}

func TestSocketsOfLongPath(t *testing.T) {
	dir := t.TempDir() + strings.Repeat("/long", 30)
	p, err := ResolvePaths(dir)
	if other, _ := ResolvePaths(dir + "2"); err != nil || len(p.SandboxSocket) > 107 || other.RuntimeDir == p.RuntimeDir {
		t.Fatalf("%+v, %v", p, err)
	}
	if err := os.Symlink(t.TempDir(), p.RuntimeDir); err != nil {
		t.Fatal(err)
	}
	defer os.Remove(p.RuntimeDir)
	if _, err := ResolvePaths(dir); err == nil {
		t.Error("a link, which anybody may have put there, is accepted for the sockets")
	}
}

// testPaths returns the paths of a node in a new temporary directory.
func testPaths(t *testing.T) Paths {
	t.Helper()
	p, err := ResolvePaths(filepath.Join(t.TempDir(), "s"))
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// TestDirsAreLocked checks that only one node at a time can use a state directory.
func TestDirsAreLocked(t *testing.T) {
	p := testPaths(t)
	f, err := lockDirs(p)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := lockDirs(p); !errors.Is(err, ErrRunning) {
		t.Errorf("a second node: %v, want ErrRunning", err)
	}
	f.Close()
	f, err = lockDirs(p)
	if err != nil {
		t.Fatalf("after the first node: %v", err)
	}
	f.Close()
}

// TestHolder checks that a node is found without its sockets, and that no other process
// is taken for it.
func TestHolder(t *testing.T) {
	p := testPaths(t)
	if _, _, err := statedir.Paths(p).Holder(); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("before the first start: %v", err)
	}
	f, err := lockDirs(p)
	if err != nil {
		t.Fatal(err)
	}
	pidfd, _, err := statedir.Paths(p).Holder()
	if err != nil {
		t.Fatal(err)
	}
	if err := unix.PidfdSendSignal(pidfd, 0, nil, 0); err != nil {
		t.Errorf("the holder does not run: %v", err)
	}
	_ = unix.Close(pidfd)
	f.Close()
	// A killed node leaves a file with its process ID, which another process may now
	// have.
	if err := os.WriteFile(statedir.LockFile.In(p.StateDir), []byte("1\n/run\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, _, err := statedir.Paths(p).Holder(); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("after a crash: %v", err)
	}
}

// TestOtherMachine checks when a user is told that a state directory belongs to another
// machine.
func TestOtherMachine(t *testing.T) {
	p := testPaths(t)
	f, err := lockDirs(p)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	here := thisMachine()
	for _, tc := range []struct {
		name  string
		last  machine
		other string
	}{
		{"this one", here, ""},
		{"another host name", machine{"other", here.ID, here.PIDNamespace}, ""},
		{"another process namespace", machine{here.Hostname, here.ID, "pid:[1]"}, ""},
		{"another container", machine{"other", here.ID, "pid:[1]"}, "other"},
		{"another machine", machine{"other", here.ID + "1", here.PIDNamespace}, "other"},
	} {
		if err := jsonfile.Save(machineFile(p.StateDir), tc.last); err != nil {
			t.Fatal(err)
		}
		if got := p.OtherMachine(); got != tc.other {
			t.Errorf("%s: %q, want %q", tc.name, got, tc.other)
		}
		_, err := lockDirs(p)
		if !errors.Is(err, ErrRunning) || strings.Contains(err.Error(), "another machine, other,") != (tc.other != "") {
			t.Errorf("%s: %v", tc.name, err)
		}
	}
}

func TestPrivateDir(t *testing.T) {
	dir := t.TempDir()
	open := filepath.Join(dir, "open")
	if err := os.Mkdir(open, 0o755); err != nil {
		t.Fatal(err)
	}
	if err := localsock.PrivateDir(open); err != nil {
		t.Errorf("an empty directory: %v", err)
	}
	if info, _ := os.Stat(open); info.Mode().Perm() != 0o700 {
		t.Errorf("mode is %v, want 0700", info.Mode().Perm())
	}
	if err := os.WriteFile(filepath.Join(open, "x"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(open, 0o755); err != nil {
		t.Fatal(err)
	}
	if err := localsock.PrivateDir(open); err == nil {
		t.Error("a directory with files that is open to others was accepted")
	}
	if info, _ := os.Stat(open); info.Mode().Perm() != 0o755 {
		t.Error("the mode of a directory with files was changed")
	}
}

func TestInstallationID(t *testing.T) {
	path := filepath.Join(t.TempDir(), "id")
	first, err := installationID(path, "")
	if err != nil || len(first) != 32 {
		t.Fatalf("%q, %v", first, err)
	}
	if second, err := installationID(path, ""); err != nil || second != first {
		t.Errorf("second run: %q, %v, want %q", second, err, first)
	}
}
