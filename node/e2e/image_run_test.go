package e2e

import (
	"archive/tar"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// entrypoint is similar to those of many official images: as root it prepares the data,
// and then continues as another user.
const entrypoint = `#!/usr/bin/sh
if [ "$(id -u)" = 0 ]; then
	chown app /data
	exec gosu app "$0" "$@"
fi
[ -e /data/first ] || hostname >/data/first
exec "$@"
`

// savedImages are the archives of saveImage, by reference and architecture.
var savedImages struct {
	sync.Mutex
	paths map[string]string
}

// saveImage returns an archive as `docker save` writes it, of an image that has a shell,
// some tools and the server ovnd/whoami. Tests share it.
func saveImage(t *testing.T, ref, arch string) (path string) {
	t.Helper()
	savedImages.Lock()
	defer savedImages.Unlock()
	if path := savedImages.paths[ref+arch]; path != "" {
		return path
	}
	l := newLayer(t)
	l.programs("sh", "id", "cat", "sleep", "chown", "hostname", "getent", "stat", "mount", "tty")
	if _, err := exec.LookPath("curl"); err == nil {
		l.programs("curl")
	}
	l.copy("bin/ovnd-whoami", ovndPath)
	l.add(&tar.Header{Typeflag: tar.TypeLink, Name: "bin/ovnd", Linkname: "bin/ovnd-whoami", Mode: 0o755}, strings.NewReader(""))
	if !l.seen["bin/sh"] { // health checks use it
		l.add(&tar.Header{Typeflag: tar.TypeSymlink, Name: "bin/sh", Linkname: "/usr/bin/sh"}, strings.NewReader(""))
	}
	l.text("usr/bin/gosu", "replaced by ovnd", 0o755)
	l.text("entrypoint", entrypoint, 0o755)
	l.text("data/.keep", "", 0o644)
	l.text("etc/passwd", "root:x:0:0::/root:/bin/sh\napp:x:999:998::/data:/bin/sh\n", 0o644)
	l.text("etc/group", "root:x:0:\napp:x:998:\n", 0o644)
	path = fmt.Sprintf("%s.image%d.tar", ovndPath, len(savedImages.paths)) // which is removed after the last test
	l.save(path, arch, map[string]v1.Config{ref: {
		Entrypoint: []string{"/entrypoint"}, Cmd: []string{"ovnd-whoami"}, WorkingDir: "/data",
		Env: []string{"PATH=/usr/bin:/bin", "FROM=image"}, StopSignal: "SIGTERM", Volumes: map[string]struct{}{"/kept": {}},
	}})
	if savedImages.paths == nil {
		savedImages.paths = make(map[string]string)
	}
	savedImages.paths[ref+arch] = path
	return path
}

// TestImages runs services from a container image, as an ordinary user with one user ID.
func TestImages(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	n, worker := managerAndWorker(t)
	archive := saveImage(t, "team/app:1", runtime.GOARCH)
	if out := n.must("image", "load", "-i", archive); !strings.Contains(out, "Loaded image: team/app:1") {
		t.Errorf("load says %q", out)
	}
	n.must("network", "create", "-d", "overlay", "--attachable", "net")
	run := subtests(t, n, worker)
	run("from another node", func(t *testing.T) { testImageFromPeer(t, n, worker) })

	n.serve("app", "--network", "net", "--constraint", "node.hostname==n1", "-p", "8080:80", "--env", "MORE=service",
		"--mount", "type=volume,source=kept,target=/data", "--mount", "type=bind,source=/var/run/docker.sock,target=/var/run/docker.sock",
		"--mount", "type=bind,source=/var/lib/docker/volumes,target=/volumes",
		"--mount", "type=tmpfs,target=/scratch,tmpfs-size=65536,tmpfs-mode=700", "--sysctl", "net.ipv4.ip_default_ttl=77", "team/app:1")
	n.runSubtests(
		subtest{"environment", testImageEnvironment},
		subtest{"Docker's socket", testDockerSocketInTask},
		subtest{"VIP", testImageByVIP},
		subtest{"volume", testTaskVolume},
		subtest{"removal", testImageInUse},
	)
	run("registry", func(t *testing.T) { testPrivateRegistry(t, n, worker, archive) })
	run("a worker's image", func(t *testing.T) { testImageOfWorker(t, n, worker, archive) })
	n.runSubtests(subtest{"wrong architecture", testWrongArchitecture})
}

func testImageFromPeer(t *testing.T, n, worker *node) {
	n.serve("far", "--network", "net", "--constraint", "node.hostname==n2", "--read-only", "--mount", "type=volume,target=/anonymous", "team/app:1")
	if got := worker.must("exec", "far.1", "sh", "-c", "echo $FROM >/kept/a && cat /kept/a >/anonymous/b && cat /anonymous/b; echo >/a 2>/dev/null || echo read-only"); got != "image\nread-only" {
		t.Errorf("on the other node the image says %q", got)
	}
	n.must("service", "rm", "far")
}

func testImageEnvironment(t *testing.T, n *node) {
	for command, want := range map[string]string{
		"id":                        "uid=0(root) gid=0(root) groups=0(root)",
		`echo "$FROM $MORE $HOME"`:  "image service /root",
		"ls / 2>/dev/null; echo ok": "ok", // not in the image: the task cannot see the machine's tools
		"cat /proc/sys/net/ipv4/ip_default_ttl; stat -f -c %T /scratch; stat -c %a /scratch": "77\ntmpfs\n700",
	} {
		if got := n.must("exec", "app.1", "sh", "-c", command); got != want {
			t.Errorf("%s: %q, want %q", command, got, want)
		}
	}
}

func testDockerSocketInTask(t *testing.T, n *node) {
	// This must be the same file as the node's socket for tasks. Do not connect before that is
	// certain, because the machine may have a socket with this name.
	own, err := os.Stat(filepath.Join(n.stateDir, "run/docker/docker.sock"))
	if err != nil {
		t.Fatal(err)
	}
	if got, want := n.must("exec", "app.1", "stat", "-L", "-c", "%i", "/var/run/docker.sock"), fmt.Sprint(own.Sys().(*syscall.Stat_t).Ino); got != want {
		t.Errorf("Docker's socket in the container is inode %s, want %s", got, want)
	} else if got := n.must("exec", "--env", "OVND_HOST=unix:///var/run/docker.sock", "app.1", "ovnd", "service", "ls", "--format", "{{.Name}}"); got != "app" {
		t.Errorf("by Docker's socket the container sees services %q", got)
	}
}

func testImageByVIP(_ *testing.T, n *node) {
	n.waitMentions("header Host: app", "run", "--network", "net", "--", "curl", "-sS", "-m", "10", "http://app/")
}

// testTaskVolume: a volume is where Docker has it, and outlives its task.
func testTaskVolume(t *testing.T, n *node) {
	first := n.must("exec", "app.1", "cat", "/data/first")
	if got := n.must("exec", "app.1", "cat", "/volumes/kept/_data/first"); got != first {
		t.Errorf("in the directory for Docker's volumes the file is %q, want %q", got, first)
	}
	if got := n.must("inspect", "-f", "{{range .Mounts}}{{.Type}} {{end}}{{.HostConfig.Sysctls}}", n.must("container", "ls", "-q", "--filter", "name=app")); got != "volume bind bind tmpfs volume map[net.ipv4.ip_default_ttl:77]" {
		t.Errorf("the task's container has %q", got)
	}
	n.must("service", "update", "-q", "--force", "app")
	if after := n.must("exec", "app.1", "cat", "/data/first"); after != first || first == "" {
		t.Errorf("the volume held %q, and %q after an update", first, after)
	}
}

func testImageInUse(t *testing.T, n *node) {
	if _, err := n.try("image", "rm", "team/app:1"); err == nil {
		t.Error("an image in use is removed")
	}
	n.must("service", "rm", "app")
	n.waitSucceeds("image", "rm", "team/app:1")
}

func testWrongArchitecture(t *testing.T, n *node) {
	foreign := filepath.Join(t.TempDir(), "image.tar")
	newLayer(t).save(foreign, "s390x", map[string]v1.Config{"team/other:1": {Entrypoint: []string{"/entrypoint"}}})
	n.must("image", "load", "-i", foreign)
	n.must("service", "create", "-d", "--name", "other", "--restart-condition", "none", "--no-resolve-image", "team/other:1")
	n.must("service", "create", "-d", "--name", "unplaced", "team/other:1")
	n.waitMentions("unsupported platform", "service", "ps", "--no-trunc", "--format", "{{.Error}}", "unplaced")
	n.must("service", "rm", "unplaced")
	n.waitMentions("s390x", "service", "ps", "--no-trunc", "--format", "{{.Error}}", "other")
}
