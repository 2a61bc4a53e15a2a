package netplugin

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// home gives the test a home directory of its own.
func home(t *testing.T) string {
	t.Helper()
	if os.Geteuid() == 0 {
		t.Skip("as an ordinary user: root's files are the system's") // TestAsUser runs these
	}
	dir := t.TempDir()
	t.Setenv("HOME", dir)
	t.Setenv("XDG_CONFIG_HOME", "")
	return dir
}

// TestAsUser runs the tests of this package again as an ordinary user, if this is root.
func TestAsUser(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("they run already")
	}
	if _, err := exec.LookPath("unshare"); err != nil {
		t.Skip(err)
	}
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	out, err := exec.CommandContext(t.Context(), "unshare", "-U", "--map-user=1000", exe, "-test.run=^TestInstall", "-test.v").CombinedOutput()
	if err != nil || strings.Contains(string(out), "--- SKIP") || !strings.Contains(string(out), "--- PASS") {
		t.Errorf("%v\n%s", err, out)
	}
}

func TestInstall(t *testing.T) {
	dir := home(t)
	in := Installation{Program: "/opt/it's/ovnd", Host: "unix:///run/x.sock", Networks: []string{"a", "b"}, PodmanUsesCNI: true}
	written, err := in.Install("podman")
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{
		".local/libexec/netavark/ovnd", ".local/libexec/cni/ovnd-cni", ".config/containers/containers.conf.d/ovnd.conf",
		".config/cni/net.d/ovnd-a.conflist", ".config/cni/net.d/ovnd-b.conflist",
	} {
		if !slices.Contains(written, filepath.Join(dir, want)) {
			t.Errorf("%s is not among %q", want, written)
		}
	}
	script, err := os.ReadFile(filepath.Join(dir, ".local/libexec/cni/ovnd-cni"))
	if err != nil || !strings.Contains(string(script), `exec '/opt/it'\''s/ovnd' --host 'unix:///run/x.sock' plugin call cni "$@"`) {
		t.Errorf("%s, %v", script, err)
	}
	var list struct {
		Name    string
		Plugins []struct{ Type, Network string }
	}
	file, err := os.ReadFile(filepath.Join(dir, ".config/cni/net.d/ovnd-a.conflist"))
	if err == nil {
		err = json.Unmarshal(file, &list)
	}
	if err != nil || list.Name != "a" || len(list.Plugins) != 1 || list.Plugins[0].Type != "ovnd-cni" || list.Plugins[0].Network != "a" {
		t.Errorf("%s, %v", file, err)
	}

	// Nerdctl shares files with Podman. A network that is gone leaves none.
	in.Networks = []string{"b"}
	if _, err := in.Install("cni"); err != nil {
		t.Fatal(err)
	}
	if _, err := in.Install("podman"); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(filepath.Join(dir, ".config/cni/net.d/ovnd-a.conflist")); !os.IsNotExist(err) {
		t.Errorf("the configuration of a removed network: %v", err)
	}
	if _, err := Remove("podman"); err != nil {
		t.Error(err)
	}
	if _, err := os.Stat(filepath.Join(dir, ".local/libexec/cni/ovnd-cni")); err != nil {
		t.Errorf("what nerdctl needs: %v", err)
	}
	if _, err := Remove("cni"); err != nil {
		t.Error(err)
	}
	left, err := exec.CommandContext(t.Context(), "find", dir, "!", "-type", "d").Output()
	if err != nil || len(left) > 0 {
		t.Errorf("left: %s, %v", left, err)
	}
	if _, err := Remove("cni"); err == nil {
		t.Error("removed twice")
	}
}

func TestInstallLeavesOthersFiles(t *testing.T) {
	dir := home(t)
	path := filepath.Join(dir, ".local/lib/docker/plugins/ovnd.spec")
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte("mine"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := (Installation{Host: "unix:///x"}).Install("docker"); err == nil || !strings.Contains(err.Error(), path) {
		t.Errorf("%v", err)
	}
	if b, err := os.ReadFile(path); err != nil || string(b) != "mine" {
		t.Errorf("%s, %v", b, err)
	}
}

// A netavark before 1.6 cannot use plugins.
func TestOldNetavark(t *testing.T) {
	dir := t.TempDir()
	defer func(was []string) { netavarkDirs = was }(netavarkDirs)
	netavarkDirs = []string{"/nonexistent", dir}
	if err := CheckNetavark(t.Context()); err != nil {
		t.Errorf("without netavark: %v", err)
	}
	for version, old := range map[string]bool{"1.4.0": true, "0.9.1": true, "1.6.0": false, "1.14.0": false, "2.0.0-dev": false, "?": false} {
		script := fmt.Sprintf("#!/bin/sh\necho netavark %s\n", version)
		if err := os.WriteFile(filepath.Join(dir, "netavark"), []byte(script), 0o755); err != nil { //nolint:gosec // a program
			t.Fatal(err)
		}
		if err := CheckNetavark(t.Context()); (err != nil) != old {
			t.Errorf("%s: %v", version, err)
		}
	}
}
