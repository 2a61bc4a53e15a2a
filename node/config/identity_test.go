package config

import (
	"log/slog"
	"maps"
	"os"
	"testing"

	"github.com/ovnd/ovnd/internal/disk/statedir"
)

// TestNamesOnOneMachine checks that each of a user's nodes gets its own name.
func TestNamesOnOneMachine(t *testing.T) {
	host, err := os.Hostname()
	if err != nil {
		t.Fatal(err)
	}
	directories := userDirs{t.TempDir()}
	for i, want := range []string{host, host + "-2", host + "-3"} {
		dir := t.TempDir()
		n := &Folders{cfg: &Config{Log: slog.New(slog.DiscardHandler)}, RunDir: dir, StateDir: dir, RuntimeDir: dir, user: directories}
		if err := os.WriteFile(statedir.LockFile.In(dir), nil, 0o600); err != nil {
			t.Fatal(err)
		}
		if err := directories.add(n.Paths, ""); err != nil {
			t.Fatal(err)
		}
		for range 2 { // also after a restart
			n.cfg.Hostname = ""
			if err := n.loadIdentity(); err != nil || n.cfg.Hostname != want {
				t.Errorf("node %d is %s, want %s, %v", i+1, n.cfg.Hostname, want, err)
			}
		}
	}
}

// TestIdentityIsKept checks that host name and labels survive a restart without flags.
func TestIdentityIsKept(t *testing.T) {
	dir := t.TempDir()
	start := func(hostname string, labels map[string]string) *Folders {
		t.Helper()
		n := &Folders{cfg: &Config{Hostname: hostname, Labels: labels, Log: slog.New(slog.DiscardHandler)}, RunDir: dir}
		if err := n.loadIdentity(); err != nil {
			t.Fatal(err)
		}
		return n
	}
	start("w2", map[string]string{"zone": "a"})
	if n := start("", nil); n.cfg.Hostname != "w2" || n.cfg.Labels["zone"] != "a" {
		t.Errorf("after a restart: %q, %v", n.cfg.Hostname, n.cfg.Labels)
	}
	start("w3", map[string]string{})
	if n := start("", nil); n.cfg.Hostname != "w3" || !maps.Equal(n.cfg.Labels, map[string]string{}) {
		t.Errorf("after a change: %q, %v", n.cfg.Hostname, n.cfg.Labels)
	}
}
