package e2e

import (
	"archive/tar"
	"fmt"
	"maps"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// A dockerRunner runs jobs in containers of a real Docker engine, as GitLab's docker executor does.
type dockerRunner struct {
	*engine
	mounts []string
}

// podOptions give a container the restrictions of a pod with the defaults of Kubernetes.
const podOptions = "--security-opt seccomp=unconfined --security-opt apparmor=unconfined"

// newDockerRunner returns a runner whose jobs have BusyBox, curl, ovnd, this repository in /src, and image archives.
func newDockerRunner(t *testing.T) dockerRunner {
	t.Helper()
	e := startEngine(t, lab.New(t).Host("runner"), "runner", "")
	l, tools := newLayer(t), filepath.Join(t.TempDir(), "tools.tar")
	l.programs("busybox", "curl", "redis-server", "redis-cli")
	l.libraries(ovndPath)
	for file := range maps.Clone(l.seen) { // Docker 20.10 closes directories without an entry
		for dir := filepath.Dir(file); dir != "." && !l.seen[dir]; dir = filepath.Dir(dir) {
			l.seen[dir] = true
			l.add(&tar.Header{Typeflag: tar.TypeDir, Name: dir, Mode: 0o755}, strings.NewReader(""))
		}
	}
	l.save(tools, runtime.GOARCH, map[string]v1.Config{"redis:7": {}, "job:1": {}})
	e.must("load", "-i", tools)
	source, _ := filepath.Abs("../..")
	return dockerRunner{e, []string{
		"-v", ovndPath + ":/usr/bin/ovnd:ro", "-v", source + ":/src:ro", "-v", tools + ":/redis.tar:ro", "-v", buildBase(t, "busybox:latest") + ":/busybox.tar:ro",
	}}
}

func (r dockerRunner) job(options, script string) result {
	return r.docker(slices.Concat(strings.Fields("run --rm --pull never --network none -v /work -e OVND_MUTANT -e HOME=/home/job "+options), r.mounts,
		[]string{"job:1", "/usr/bin/busybox", "sh", "-ec", "busybox mkdir -p /bin /tmp $HOME; busybox --install -s /bin; " + script})...)
}

const seesProcesses = "containers can see all processes of this job or pod"

func TestImagesInMaskedContainer(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	r := newDockerRunner(t)
	version, _, errno := unix.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET, 0, 0, unix.LANDLOCK_CREATE_RULESET_VERSION)
	script := fmt.Sprintf("XDG_CACHE_HOME=/work SCOPED_SIGNALS=%t ovnd test --load /busybox.tar -- sh /src/node/e2e/testdata/sharedpids.sh", errno == 0 && version >= 7)
	r.wantResult(r.job(podOptions, script), 0, "^all is well$", "^WARNING: "+seesProcesses)
}

func TestNodesInMaskedContainer(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	r := newDockerRunner(t)
	const (
		up      = "ovnd up --advertise-addr 127.0.0.1"
		load    = "; ovnd image load -i /busybox.tar"
		service = "; ovnd service create -q --name s --no-resolve-image --update-monitor 1ms busybox:latest sleep 100"
		advice  = `cannot run container images: parts of /proc are masked.*"ovnd up --shared-pids"`
	)
	for _, options := range []string{podOptions, podOptions + " --device /dev/net/tun"} {
		r.wantResult(r.job(options, "cd /src/examples/app; ovnd test --load /busybox.tar --load /redis.tar -- sh test.sh"), 0, "^visit 2$")
		r.wantResult(r.job(options, up+load+service), 1, "^Container images cannot run: parts of /proc", advice)
	}
	r.wantResult(r.job(podOptions, up+" --shared-pids; ovnd down; ovnd up"+load+service+"; ovnd status"), 0,
		"^WARNING: "+seesProcesses, "^Containers: +without PID namespaces")
	// Compose's node runs its user's containers, but no task of a swarm.
	r.wantResult(r.job(podOptions, "cd /src/examples/app; ovnd compose ps"+load+"; ovnd image load -i /redis.tar; sh test.sh"+service), 1,
		"^WARNING: "+seesProcesses, "^visit 2$", advice)
	r.wantResult(r.job(podOptions, "OVND_SHARED_PIDS=false ovnd test -- env"), 0, "shared-pids is turned off", "^HTTP_PROXY=")
	// A test without images keeps the pod's localhost, and can still start containers.
	const database = "redis-server --daemonize yes; until redis-cli ping; do sleep 0.1; done >/dev/null; "
	r.wantResult(r.job(podOptions, database+`ovnd test -- sh -ec 'redis-cli ping; docker load -i /busybox.tar
		docker run -d -p 8080:80 busybox sh -c "echo page >/f; httpd -f"; until wget -Y off -qO- 127.0.0.1:8080/f; do sleep 0.1; done'`), 0, "^PONG$", "^page$")
	r.wantResult(r.job(podOptions, database+"OVND_SHARED_PIDS=true ovnd test -- redis-cli ping"), 1, "Connection refused")
	r.wantResult(r.job(podOptions, "ovnd doctor --json || true"), 0, "container images run under .*"+seesProcesses, "overlay mounts")
}

// Each message names the one setting that is missing. The other tests show that it is enough.
func TestAdviceWhereNoImageRuns(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	r := newDockerRunner(t)
	const seccomp = `denied by a seccomp profile(?s:.*)Docker: --security-opt seccomp=unconfined; Kubernetes: .*seccompProfile.*; GitLab: security_opt = `
	for options, advice := range map[string]string{
		"": seccomp, "--cap-add SYS_ADMIN": seccomp, "--security-opt seccomp=unconfined --cap-drop ALL": "Docker: --cap-add SETFCAP",
	} {
		options += " --security-opt apparmor=unconfined"
		for _, command := range []string{"up --advertise-addr 127.0.0.1", "doctor --json || true", "test -- true", "compose ls"} {
			r.wantResult(r.job(options, "ovnd "+command), 0, advice, "Guests, .* still work")
		}
	}
	r.wantResult(r.job("", "ovnd test -- redis-cli -h redis ping"), 1, `run "ovnd forward SERVICE:PORT"`)
}
