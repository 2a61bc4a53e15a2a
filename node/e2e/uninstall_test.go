package e2e

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/testutil/tier"
	"github.com/ovnd/ovnd/lab"
)

// filesBelow returns the paths of all files and of ovnd's directories below dir.
func filesBelow(t *testing.T, dir string) (paths []string) {
	t.Helper()
	err := fs.WalkDir(os.DirFS(dir), ".", func(path string, e fs.DirEntry, err error) error {
		if err == nil && (!e.IsDir() || strings.Contains(path, "ovnd") || path == "s") {
			paths = append(paths, path)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return paths
}

func TestUninstall(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	needsOrdinaryUser(t, "the directories of root are the machine's")
	n := newNode(t, lab.New(t).Host("machine"), "u", "127.0.0.2")
	n.env = []string{"TMPDIR=" + n.home(), "XDG_CACHE_HOME=", "XDG_CONFIG_HOME=", "XDG_STATE_HOME="}
	user := n.of(t) // has no state directory of its own choice
	user.env = append(slices.Clone(n.env), "OVND_STATE_DIR=")
	t.Cleanup(func() { user.run("down") })

	n.up("--image-dir", filepath.Join(n.home(), "disk"), "--proxy", "1080")
	n.must("image", "load", "-i", saveImage(t, "team/app:1", runtime.GOARCH))
	n.must("network", "create", "-d", "overlay", "--attachable", "net")
	n.must("container", "run", "-d", "--init", "--network", "net", "-v", "data:/data", "--entrypoint", "sleep", "team/app:1", "600")
	user.must("up", "--advertise-addr", "127.0.0.3")
	user.must("volume", "create", "second")
	user.must("config", "init")
	user.must("plugin", "install", "docker")
	user.must("test", "--", "true")

	keep := filepath.Dir(n.writeFile("keep/file", "", 0o600))
	volume := filepath.Dir(filepath.Dir(n.writeFile("s/volumes/data/_data/locked/file", "", 0o400)))
	mounted := filepath.Join(volume, "mounted")
	err := errors.Join(os.Chmod(volume+"/locked", 0o500), os.Symlink(keep, volume+"/link"), os.Mkdir(mounted, 0o700), unix.Mount(keep, mounted, "", unix.MS_BIND, ""))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Unmount(mounted, unix.MNT_DETACH) })

	user.wantResult(user.runWith(strings.NewReader("\n"), "uninstall"), 1,
		`/s, which runs:`, "^  volume data$", "^  volume second$", `/disk/ovnd-\w+: images`, `\.cache/ovnd: `, "plugin install docker", "nothing was deleted")
	n.must("volume", "inspect", "data")

	user.wantResult(user.runWith(strings.NewReader("Y\n"), "uninstall"), 1, "mounted is a mount point")
	<-n.process.Done()
	if err := unix.Unmount(mounted, 0); err != nil {
		t.Fatal(err)
	}
	user.must("uninstall", "--force")
	if left, want := filesBelow(t, n.home()), []string{"keep/file", "log"}; !slices.Equal(left, want) {
		t.Errorf("%q are left, want %q", left, want)
	}
	user.wantResult(user.run("uninstall"), 0, "stored nothing")
}

// A user may have chosen a directory with other files for the state.
func TestUninstallOneNode(t *testing.T) {
	t.Parallel()
	n := newNode(t, lab.New(t).Host("machine"), "u", "127.0.0.2")
	n.env = []string{"XDG_CONFIG_HOME="}
	n.writeFile("s/thesis.txt", "", 0o600)
	n.wantResult(n.run("uninstall", "--force"), 0, "stored nothing")
	n.writeFile(".config/ovnd/config.toml", "", 0o600)
	n.up()
	n.wantResult(n.run("uninstall", "--force"), 0, "but not thesis.txt")
	left := slices.DeleteFunc(filesBelow(t, n.home()), func(path string) bool { return filepath.Base(path) == "ovnd" || filepath.Base(path) == "ovnd-nodes" })
	if want := []string{".config/ovnd/config.toml", "log", "s", "s/thesis.txt"}; !slices.Equal(left, want) {
		t.Errorf("%q are left, want %q", left, want)
	}
}
