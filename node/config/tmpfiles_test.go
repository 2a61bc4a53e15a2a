package config

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/statedir"
)

func TestCleanupWarning(t *testing.T) {
	const vendor = "# comment\nq /tmp 1777 root root 10d\nq /srv/tmp 1777 root root 30d\nx /srv/tmp/systemd-private-%b-*\n"
	for _, c := range []struct{ name, file, rule, dir, want string }{
		{"cleaned", "other.conf", "", "/srv/tmp/me/ovnd-*", "in /srv/tmp that are older than 30d"},
		{"elsewhere", "other.conf", "", "/srv/tmp2/ovnd-*", ""},
		{"the remedy", "ovnd.conf", "x /srv/tmp/ovnd-*", "/srv/tmp/ovnd-*", ""},
		{"only the directory is excluded", "ovnd.conf", "X /srv/tmp/ovnd-*", "/srv/tmp/ovnd-*", "echo 'x /srv/tmp/ovnd-*'"},
		{"overridden", "tmp.conf", "q /srv/tmp 1777 root root -", "/srv/tmp/ovnd-*", ""},
	} {
		etc, lib := t.TempDir(), t.TempDir()
		if err := errors.Join(os.WriteFile(filepath.Join(lib, "tmp.conf"), []byte(vendor), 0o600), os.WriteFile(filepath.Join(etc, c.file), []byte(c.rule), 0o600)); err != nil {
			t.Fatal(err)
		}
		got := cleanupWarning(readTmpfilesRules([]string{etc, lib}), "--image-dir", c.dir)
		if !strings.Contains(got, c.want) || c.want == "" && got != "" {
			t.Errorf("%s: %q, want %q", c.name, got, c.want)
		}
	}
}

func FuzzParseTmpfilesLine(f *testing.F) {
	for _, line := range []string{"", "q /var/tmp 1777 root root 30d", "x /a/*", "d! /a - - - -", "#"} {
		f.Add(line)
	}
	f.Fuzz(func(t *testing.T, line string) {
		if pattern, age, ok := parseTmpfilesLine(line); ok && (pattern == "" || age == "-") {
			t.Errorf("%q gives pattern %q and age %q", line, pattern, age)
		}
	})
}

// openTestDirs opens the directories of a node in dir, with an image directory.
func openTestDirs(t *testing.T, dir string, ephemeral bool) *Folders {
	t.Helper()
	p, err := ResolvePaths(filepath.Join(dir, "state"))
	if err != nil {
		t.Fatal(err)
	}
	f, err := openDirs(&Config{ImageDir: filepath.Join(dir, "images"), Ephemeral: ephemeral, Log: slog.New(slog.DiscardHandler)}, p, userDirs{filepath.Join(dir, "nodes")})
	if err != nil {
		t.Fatal(err)
	}
	return f
}

// systemd-tmpfiles skips a directory for which it gets no exclusive lock.
func TestImageDirIsLocked(t *testing.T) {
	f := openTestDirs(t, t.TempDir(), false)
	defer f.Close()
	for _, path := range []string{f.ImageDir, f.StateDir} {
		dir, err := os.Open(path)
		if err != nil {
			t.Fatal(err)
		}
		if err := unix.Flock(int(dir.Fd()), unix.LOCK_EX|unix.LOCK_NB); !errors.Is(err, unix.EWOULDBLOCK) {
			t.Errorf("lock %s: %v", path, err)
		}
		dir.Close()
	}
}

// An ephemeral node removes only its own images.
func TestEphemeralKeepsImageDir(t *testing.T) {
	dir := t.TempDir()
	lasting := openTestDirs(t, dir, false)
	lasting.Close()
	ephemeral := openTestDirs(t, dir, true)
	ephemeral.Close()
	if !statedir.IsOwn(lasting.ImageDir) || statedir.IsOwn(ephemeral.ImageDir) {
		t.Errorf("want %s, and no %s", lasting.ImageDir, ephemeral.ImageDir)
	}
}
