package container_test

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/sandbox/container"
)

const idsEnv = "OVND_TEST_IDS"

// TestRealIDs runs a container as a user with subordinate IDs.
func TestRealIDs(t *testing.T) { withSubordinateIDs(t, testRealIDs) }

// withSubordinateIDs runs a test again, as a user with subordinate IDs. The user gets them in
// the test's own mount namespace.
func withSubordinateIDs(t *testing.T, test func(*testing.T, *container.IDs)) {
	if os.Getenv(idsEnv) != "" {
		ids, err := container.FindIDs()
		if err != nil {
			t.Fatal(err)
		}
		test(t, ids)
		return
	}
	if _, err := exec.LookPath("newuidmap"); os.Geteuid() != 0 || err != nil {
		t.Skip("this takes root, and newuidmap (package uidmap)")
	}
	dir := t.TempDir()
	program, err := os.ReadFile("/proc/self/exe")
	if err != nil {
		t.Fatal(err)
	}
	self, ids := filepath.Join(dir, "test"), filepath.Join(dir, "subid")
	if err := errors.Join(os.WriteFile(self, program, 0o755), os.WriteFile(ids, []byte("nobody:700000:65536\n"), 0o644), os.Mkdir(filepath.Join(dir, "tmp"), 0o755),
		os.Chmod(dir, 0o755), os.Chmod(filepath.Dir(dir), 0o755), os.Chmod(filepath.Join(dir, "tmp"), 0o777)); err != nil {
		t.Fatal(err)
	}
	script := `for f in /etc/subuid /etc/subgid; do [ -e $f ] || touch $f; mount --bind "$0/subid" $f; done
exec setpriv --reuid nobody --regid nogroup --clear-groups "$0/test" -test.run "^$1\$" -test.v`
	cmd := exec.Command("unshare", "-m", "--propagation", "private", "sh", "-c", script, dir, t.Name())
	cmd.Env = append(os.Environ(), idsEnv+"=1", "HOME=/", "TMPDIR="+filepath.Join(dir, "tmp"))
	if out, err := cmd.CombinedOutput(); err != nil || !strings.Contains(string(out), "--- PASS") {
		t.Errorf("%v\n%s", err, out)
	}
}

// Root may change the network if it has NET_ADMIN, and other users may not.
func TestNetworkCapabilities(t *testing.T) { testNetworkCapabilities(t, nil) }

func TestNetworkCapabilitiesWithRealIDs(t *testing.T) { withSubordinateIDs(t, testNetworkCapabilities) }

func testNetworkCapabilities(t *testing.T, ids *container.IDs) {
	base := rootOf(t, "ip")
	for _, c := range []struct {
		user    string
		add     []string
		allowed bool
	}{{"", []string{"NET_ADMIN"}, true}, {"", nil, false}, {"redis", []string{"NET_ADMIN"}, false}} {
		out, code := run(t, testContainer{
			User: c.user, Add: c.add, IDs: ids, OwnNetwork: true, Args: []string{"ip", "link", "set", "lo", "up"},
			Root: container.Root{Layers: []string{base}, Dir: t.TempDir(), RealIDs: ids != nil, WorkDir: "/"},
		})
		if refused := strings.Contains(out, "not permitted"); c.allowed != (code == 0) || c.allowed == refused {
			t.Errorf("%+v: exit %d: %q", c, code, out)
		}
	}
}

func testRealIDs(t *testing.T, ids *container.IDs) {
	base, data := rootOf(t, "sh", "id", "stat", "chown", "touch", "cat"), t.TempDir()
	write(t, filepath.Join(base, "home/redis/.keep"), "", 0o644)
	script := `id -u; id -g; stat -c %u:%g /key; touch /data/$0; stat -c %u:%g /data/$0; chown 1 /data/$0 2>/dev/null || echo refused; echo x >/dev/stdout; cat /key`
	for user, want := range map[string]string{
		"":      "0\n0\n999:998\n0:0\nx\nsecret",
		"redis": "999\n998\n999:998\n999:998\nrefused\nx\nsecret",
	} {
		if err := os.Chmod(data, 0o777|fs.ModeSticky); err != nil {
			t.Fatal(err)
		}
		out, code := run(t, testContainer{User: user, IDs: ids, Args: []string{"sh", "-c", script, "of-" + user}, Root: container.Root{
			Layers: []string{base}, Dir: t.TempDir(), RealIDs: true, WorkDir: "/home/redis",
			Files:  []container.File{{Path: "/key", Data: []byte("secret"), Mode: 0o400, UID: 999, GID: 998}},
			Mounts: []container.Mount{{Source: data, Target: "/data"}},
		}})
		if out != want || code != 0 {
			t.Errorf("user %q: exit %d: %q, want %q", user, code, out, want)
		}
	}
	machine := t.TempDir()
	out, code := run(t, testContainer{IDs: ids, Open: machine, Args: []string{"sh"}, Root: container.Root{
		Layers: []string{base}, Dir: t.TempDir(), RealIDs: true, WorkDir: "/proc/self/fd/3/new",
	}})
	if entries, err := os.ReadDir(machine); code != 125 || err != nil || len(entries) > 0 {
		t.Errorf("a working directory of the machine: exit %d: %q, %v, %v", code, out, entries, err)
	}
}
