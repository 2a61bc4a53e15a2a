package e2e

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/tier"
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

// projectFiles have the names of a node's entries, but not their forms.
var projectFiles = strings.Fields(`id proxy.secret containers/web/Dockerfile builds/17/main.c builds/20270101/main.c discovery/README images/logo.png
	images/tryout.png images/layers/sky.psd images/blobs/sha256/notes images/references.json.bak images/build-cache/list.json
	volumes/db/dump.sql volumes/.git/config run/start.sh sandboxes/plan.json sandboxes/logs/old.log.1 ephemeral/notes restoring/notes
	swarm/stack.yml swarm/worker/Dockerfile swarm/certificates/shop.crt guest/list stored/list.json flow-log/notes.tmp cli-plugins/mine`)

func (n *node) wantMine(dir string, files ...string) {
	n.t.Helper()
	for _, file := range files {
		if text, err := os.ReadFile(filepath.Join(n.home(), dir, file)); string(text) != "mine" {
			n.t.Errorf("%s has %q: %v", file, text, err)
		}
	}
}

// A directory that is no node's is refused for each name of a node, and no command changes it.
func TestProjectIsNoStateDir(t *testing.T) {
	t.Parallel()
	n := newNode(t, lab.New(t).Host("machine"), "u", "127.0.0.2")
	for i, file := range []string{"builds/17/main.c", "volumes/db/rows", "ephemeral/id", "lock", "options.json", "ovnd.log", "images"} {
		dir := fmt.Sprint("p", i)
		n.writeFile(dir+"/"+file, "mine", 0o600)
		name, _, _ := strings.Cut(file, "/")
		n.wantResult(n.run("--state-dir", dir, "up"), 1, `has "`+name+`"`, "--state-dir .*/.ovnd")
		n.must("--state-dir", dir, "down")
		n.wantResult(n.run("--state-dir", dir, "uninstall", "--force"), 0, "stored nothing")
		n.wantMine(dir, file)
		if left := filesBelow(t, filepath.Join(n.home(), dir)); len(left) != 1 {
			t.Errorf("the directory has %q", left)
		}
	}
	n.wantResult(n.run("--state-dir", "p0", "doctor"), 1, `^fail +files .*has "builds"`)
}

// Releases up to 0.10 have adopted projects. Their files outlive each clean-up, and nothing of ovnd does.
func TestAdoptedProject(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	n := newNode(t, lab.New(t).Host("machine"), "u", "127.0.0.2")
	files := []string{"token", "lost+found/x", "volumes/lost+found/x"} // which a new node accepts too
	for _, more := range [][]string{nil, projectFiles} {
		files = append(files, more...)
		for _, file := range files {
			n.writeFile("s/"+file, "mine", 0o600)
		}
		n.up().must("volume", "create", "own")
		n.must("system", "prune", "-af", "--volumes")
		n.must("volume", "prune", "-af")
		n.must("swarm", "leave", "--force")
		n.must("swarm", "init")
		n.down()
	}
	n.up("--ephemeral").down()
	n.wantResult(n.up().run("volume", "create", "db"), 1, "is not a volume")
	n.must("uninstall", "--force")
	n.wantMine("s", files...)
	if left := filesBelow(t, n.stateDir); len(left) != len(files) {
		t.Errorf("%q are left", left)
	}
}

// A clone of ovnd may lie where the sockets, the state, the cache or the configuration would be.
func TestUninstallKeepsClone(t *testing.T) {
	t.Parallel()
	needsOrdinaryUser(t, "the directories of root are the machine's")
	n := newNode(t, lab.New(t).Host("machine"), "u", "127.0.0.2")
	n.env = []string{"OVND_STATE_DIR="}
	for _, name := range []string{"XDG_RUNTIME_DIR", "XDG_STATE_HOME", "XDG_CACHE_HOME", "XDG_CONFIG_HOME", "TMPDIR"} {
		n.env = append(n.env, name+"="+n.home())
	}
	files := []string{"go.mod", "discovery/run.go", "test/a_test.go", "flows"}
	for _, file := range files {
		n.writeFile("ovnd/"+file, "mine", 0o600)
	}
	n.wantResult(n.run("uninstall", "--force"), 0, "stored nothing")
	n.wantMine("ovnd", files...)
}
