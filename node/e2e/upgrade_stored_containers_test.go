package e2e

import (
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
)

// The fixtures' image has no program but /mkdir. Its containers use those of the machine.
const (
	machinePrograms = "--volume=/usr:/usr:ro"
	listFiles       = `find /files -mindepth 1 -printf '%P %M %U:%G\n' | sort; cat /files/kept /files/soft; echo $FROM`
	imageFiles      = `hard -rw-r----- 7:8
kept -rw-r--r-- 0:0
owned -rw-r----- 7:8
replaced drwxr-xr-x 7:8
replaced/new -rw-r--r-- 7:8
soft lrwxrwxrwx 7:8
lower
upper
image`
)

// runStored returns the arguments of a command that runs a script in an image, and shows it the owners of files.
func runStored(image, script string) []string {
	return []string{"container", "run", "--rm", "--pull=never", "--label=ovnd.users=all", machinePrograms, image, "sh", "-ec", script}
}

func openContainers(t *testing.T, f *fixture) {
	n := f.node(t, publicMachines(t, "node"), "node")
	upAsStored(n)
	f.checkIdentity(n, "node")
	if got := n.status().Addresses.DNS.String(); got != "127.0.0.1:5300" {
		t.Errorf("the remembered option --dns is %s", got)
	}
	n.waitPrints("file", "node", "inspect", "-f", "{{.Description.Engine.Labels.from}}", "self") // of config.toml
	run := subtests(t, n)
	run("containers", func(*testing.T) { f.checkContainers(n) })
	run("images", func(*testing.T) { f.checkImages(n) })
	if f.release >= 7 {
		run("build cache", func(*testing.T) { f.checkBuildCache(n) })
	}
}

func (f *fixture) checkContainers(n *node) {
	n.waitPrints("running 0\nexited 3\ncreated 0", "container", "inspect", "-f", "{{.State.Status}} {{.State.ExitCode}}", "server", "stopped", "created")
	n.wantOutput("the volume\nthe layer\nhard\nowned\nreplaced\nsoft", "exec", "server", "sh", "-c", "cat /data/file /file; ls /files")
	n.wantOutput("a", "volume", "inspect", "-f", "{{.Labels.team}}", "kept")
	n.wantOutput("a bridge", "network", "inspect", "-f", "{{.Labels.team}} {{.Driver}}", "local")
	n.wantResult(n.run("container", "run", "--rm", "--network=local", machinePrograms, "team/app:1", "getent", "hosts", "web"), 0, `^172\.30\.0\.50 `)

	// Containers of 0.7 and older keep their interface for the default route, and their setuid without an effect.
	interfaces, user := "eth0\nlo", "7"
	if f.release <= 7 {
		interfaces, user = "eth0\neth1\nlo", "0"
	}
	n.wantOutput(interfaces, "exec", "server", "sh", "-c", `grep -o '[a-z0-9]*:' /proc/net/dev | tr -d : | sort`)
	n.wantOutput(user, "exec", "server", "chroot", "--userspec=7:8", "/", "id", "-u")

	if r := n.run("logs", "stopped"); r != (result{stdout: "run\n", stderr: "error\n"}) {
		n.t.Errorf("the logs are %+v", r)
	}
	n.wantResult(n.run("container", "start", "-a", "stopped"), 3, `^run\nrun$`)
	n.wantOutput("first", "container", "start", "-a", "created")
}

func (f *fixture) checkImages(n *node) {
	n.wantOutput(imageFiles, runStored("team/app:1", listFiles)...)
	n.wantOutput("run", runStored("team/committed:1", "cat /runs")...)
	n.must("image", "prune", "-f")
	for layer := range strings.FieldsSeq(f.facts["layers"]) { // prune converts the blobs of 0.2 to recipes
		if _, err := os.Stat(filepath.Join(n.stateDir, "images/blobs", strings.Replace(layer, ":", "/", 1))); err == nil {
			n.t.Errorf("the layer %s is stored twice", layer)
		}
	}
	f.checkSavedLayers(n.t, n.must("image", "save", "team/app:1"))
}

// checkSavedLayers compares the digests of the layers in an archive with those that the release has loaded.
func (f *fixture) checkSavedLayers(t *testing.T, archive string) {
	t.Helper()
	image, err := tarball.Image(func() (io.ReadCloser, error) { return io.NopCloser(strings.NewReader(archive)), nil }, nil)
	if err != nil {
		t.Fatal(err)
	}
	layers, err := image.Layers()
	if err != nil {
		t.Fatal(err)
	}
	var digests []string
	for _, layer := range layers {
		content, err := layer.Uncompressed()
		if err != nil {
			t.Fatal(err)
		}
		digest, _, err := v1.SHA256(content)
		if err != nil {
			t.Fatal(err)
		}
		digests = append(digests, digest.String())
	}
	if got := strings.Join(digests, " "); got != f.facts["layers"] {
		t.Errorf("the saved layers are %s, want %s", got, f.facts["layers"])
	}
}

// checkBuildCache builds the scene's Dockerfile again, and then a step that needs the directory in its cache mount.
func (f *fixture) checkBuildCache(n *node) {
	wantCached(n, n.run("build", "--progress=plain", "-t", "again", "app"))
	n.wantOutput(builtFiles, runStored("again", listBuilt)...)
	const step = "FROM team/app:1\n" + `RUN --mount=type=cache,target=/cache ["/mkdir", "/cache/kept/more"]`
	n.wantResult(n.runWith(strings.NewReader(step), "build", "-"), 0)
}

const listBuilt, builtFiles = `stat -c '%n %u:%g' /built/*; cat /built/copied`, "/built/copied 7:8\n/built/ran 0:0\ncontext"

// wantCached checks that the three steps of the scenes' Dockerfile came from the cache.
func wantCached(n *node, build result) {
	n.t.Helper()
	steps := 3
	if status, _ := os.ReadFile("/proc/self/status"); !strings.Contains(string(status), "Umask:\t0022") {
		steps = 1 // a node with another umask than the scene's has other keys for RUN
	}
	if build.code != 0 || strings.Count(build.stdout+build.stderr, "CACHED\n") < steps {
		n.t.Errorf("the build has not used the cache: %+v", build)
	}
}

func openTestCache(t *testing.T, f *fixture) {
	n := f.node(t, publicMachines(t, "runner"), "runner")
	inTest := func(args ...string) []string { return append([]string{"test", "--", n.exe}, args...) }
	first := n.run(inTest(runStored("team/app:1", listFiles)...)...)
	// The cache mounts of 0.10 and older are lost with each copy of the cache.
	if first.stdout != imageFiles+"\n" || strings.Count(first.stderr, "has lost") != strings.Count(first.stderr, "has lost cache mounts") {
		t.Errorf("the first run: %+v", first)
	}
	f.checkSavedLayers(t, n.must(inTest("image", "save", "team/app:1")...))
	if f.release >= 7 {
		n.wantOutput(builtFiles, inTest(runStored("team/built:1", listBuilt)...)...)
		wantCached(n, n.run(inTest("build", "--progress=plain", "app")...))
	}
}

func openReport(t *testing.T, f *fixture) {
	n := f.node(t, publicMachines(t, "runner"), "runner")
	n.wantResult(n.run("bench", "show", "report.json"), 0, "kernel VXLAN", "ovnd, plain", "TCP, one flow")
	// Each figure that the release has measured is in the report that this version writes from it.
	again := n.must("bench", "show", "--json", "report.json")
	figures := regexp.MustCompile(`[0-9]+\.[0-9]{3,}`).FindAllString(string(f.read(t, "runner/report.json")), -1)
	if len(figures) == 0 {
		t.Error("the report has no figures")
	}
	for _, figure := range figures {
		if !strings.Contains(again, figure) {
			t.Errorf("the figure %s is lost", figure)
		}
	}
}
