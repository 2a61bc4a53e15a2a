package e2e

import (
	"cmp"
	"errors"
	"io/fs"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// clockImage prints the time of its first instruction in nanoseconds, and keeps
// running.
const clockImage = "team/clock:1"

// saveClock writes an archive of clockImage with size additional bytes.
func saveClock(t *testing.T, size int) (path string) {
	t.Helper()
	l := newLayer(t)
	l.programs("date", "sleep", "sh")
	l.text("data", strings.Repeat("x", size), 0o755)
	path = filepath.Join(t.TempDir(), "image.tar")
	l.save(path, runtime.GOARCH, map[string]v1.Config{clockImage: {Entrypoint: []string{"date", "+%s%N"}, Env: []string{"PATH=/usr/bin:/bin"}}})
	return path
}

// TestStartOfImages measures the time to the first instruction of an image's entrypoint
// with `docker run`, in turn with ovnd and Docker's engine, and the disk space of
// replicas. It prints the results, and fails if they are out of proportion.
func TestStartOfImages(t *testing.T) {
	tier.Soak(t) // it measures, on an idle machine
	hosts, addrs := oneMachine(t)
	n := newNode(t, hosts[0], "n1", addrs[0]).up()
	e := startEngine(t, hosts[1], "docker1", addrs[1])
	const size = 64 << 20
	archive := saveClock(t, size)
	n.must("image", "load", "-i", archive)
	e.must("load", "-i", archive)

	const rounds = 21
	engines := []*startTimes{{name: "ovnd", socket: filepath.Join(n.stateDir, "run/ovnd.sock")}, {name: "Docker", socket: e.dir + "/sock"}}
	for i := range rounds + 1 {
		for _, s := range engines {
			s.run(t, i > 0) // the first one unpacks the image
		}
	}
	for _, s := range engines {
		t.Logf("%s: first instruction %v after the container's creation, %v after that of docker run (medians of %d)",
			s.name, median(s.created).Round(time.Millisecond), median(s.command).Round(time.Millisecond), rounds)
	}

	one := diskUsage(t, n.stateDir)
	n.serve("five", "--replicas", "5", "--entrypoint", "sleep", clockImage, "1000")
	five := diskUsage(t, n.stateDir)
	t.Logf("5 replicas of an image of %d MiB take %d KiB more on disk than none", size>>20, (five-one)>>10)
	if five-one > size/8 {
		t.Error("replicas do not share the image")
	}
}

// startTimes are the times for one engine, from the container's creation and from the
// start of the docker command to the first instruction.
type startTimes struct {
	name, socket     string
	created, command []time.Duration
}

func (s *startTimes) run(t *testing.T, counts bool) {
	t.Helper()
	docker := func(args ...string) string {
		t.Helper()
		out, err := exec.Command("docker", append([]string{"-H", "unix://" + s.socket}, args...)...).Output()
		if err != nil {
			var stderr []byte
			if e, ok := errors.AsType[*exec.ExitError](err); ok {
				stderr = e.Stderr
			}
			t.Fatalf("%s: docker %s: %v: %s", s.name, strings.Join(args, " "), err, stderr)
		}
		return strings.TrimSpace(string(out))
	}
	began := time.Now()
	first := instant(t, docker("run", "--name", "clock", "--network", "none", clockImage))
	created, err := time.Parse(time.RFC3339Nano, docker("inspect", "--format", "{{.Created}}", "clock"))
	if err != nil {
		t.Fatal(err)
	}
	docker("rm", "clock")
	if counts {
		s.created, s.command = append(s.created, first.Sub(created)), append(s.command, first.Sub(began))
	}
}

func median[T cmp.Ordered](values []T) T { return slices.Sorted(slices.Values(values))[len(values)/2] }

// instant parses the output of clockImage.
func instant(t *testing.T, out string) time.Time {
	t.Helper()
	ns, err := strconv.ParseInt(strings.TrimSpace(out), 10, 64)
	if err != nil {
		t.Fatal(err)
	}
	return time.Unix(0, ns)
}

// diskUsage returns the disk space that a directory uses, in bytes.
func diskUsage(t *testing.T, dir string) (n int64) {
	t.Helper()
	err := filepath.WalkDir(dir, func(_ string, e fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) {
			return nil
		}
		if err != nil {
			return err
		}
		if info, err := e.Info(); err == nil {
			n += info.Sys().(*syscall.Stat_t).Blocks * 512
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return n
}
