package e2e

import (
	"archive/tar"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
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

// TestLoadOfImages measures the time from `docker load` to the first instruction of a
// container, and the image's disk space, in turn with ovnd and a Docker engine of the test's
// own. OVND_IMAGE_MB is the image's size, and OVND_IMAGE_ROUNDS the number of paired rounds.
func TestLoadOfImages(t *testing.T) {
	tier.Soak(t) // it measures, on an idle machine
	size, rounds := numberOf(t, "OVND_IMAGE_MB", "1300"), numberOf(t, "OVND_IMAGE_ROUNDS", "5")
	hosts, addrs := oneMachine(t)
	n := newNode(t, hosts[0], "n1", addrs[0]).up()
	e := startEngine(t, hosts[1], "docker1", addrs[1])
	archive, files := saveLargeClock(t, int64(size)*1e6)
	t.Logf("%d MB in %d files; Docker %s", size, files, strings.TrimSpace(e.must("info", "--format", "{{.ServerVersion}} with {{.Driver}}")))

	ovnd := &firstUse{socket: filepath.Join(n.stateDir, "run/ovnd.sock"), dir: n.stateDir}
	docker := &firstUse{socket: e.dir + "/sock", dir: e.dir + "/data"}
	var times, disks []float64
	for i := range rounds {
		pair := []*firstUse{ovnd, docker}
		pair[i%2].measure(t, archive)
		pair[1-i%2].measure(t, archive)
		t.Logf("round %d: ovnd %v; Docker %v", i+1, ovnd, docker)
		times = append(times, ovnd.first.Seconds()/docker.first.Seconds())
		disks = append(disks, float64(ovnd.disk)/float64(docker.disk))
	}
	slices.Sort(times)
	slices.Sort(disks)
	t.Logf("ovnd takes %.2f x Docker's time (%.2f to %.2f) and %.2f x its disk space (medians of %d)",
		times[rounds/2], times[0], times[rounds-1], disks[rounds/2], rounds)
	if times[rounds/2] > 0.5 || disks[rounds/2] > 1.1 {
		t.Error("the goals are 0.5 x and 1.1 x")
	}
}

// numberOf returns the positive number in an environment variable.
func numberOf(t *testing.T, variable, otherwise string) int {
	t.Helper()
	n, err := strconv.Atoi(cmp.Or(os.Getenv(variable), otherwise))
	if err != nil || n < 1 {
		t.Fatalf("%s=%s: want a positive number", variable, os.Getenv(variable))
	}
	return n
}

// A firstUse has the last measurement of one engine.
type firstUse struct {
	socket, dir   string
	loaded, first time.Duration // since the start of docker load
	disk          int64
}

func (u *firstUse) String() string {
	return fmt.Sprintf("loads in %.2f s, answers after %.2f s, takes %d MB", u.loaded.Seconds(), u.first.Seconds(), u.disk/1e6)
}

// measure loads clockImage, runs it and removes it.
func (u *firstUse) measure(t *testing.T, archive string) {
	t.Helper()
	docker := func(args ...string) string {
		t.Helper()
		cmd := exec.Command("docker", append([]string{"-H", "unix://" + u.socket}, args...)...)
		var stderr strings.Builder
		cmd.Stderr = &stderr
		out, err := cmd.Output()
		if err != nil {
			t.Fatalf("%s: %v: %s", cmd, err, &stderr)
		}
		return string(out)
	}
	before := diskUsage(t, u.dir)
	syscall.Sync() // no engine waits for what the other has written
	began := time.Now()
	docker("load", "-q", "-i", archive)
	u.loaded = time.Since(began)
	u.first = instant(t, docker("run", "--pull", "never", "--name", "clock", "--network", "none", clockImage)).Sub(began)
	docker("rm", "clock")
	u.disk = diskUsage(t, u.dir) - before
	docker("rmi", clockImage)
}

// saveLargeClock writes clockImage as `docker save` does, with size more bytes in four more
// layers. As in the images of distributions, most files are small, and most bytes are in large
// ones.
func saveLargeClock(t *testing.T, size int64) (path string, files int) {
	t.Helper()
	archive, random := newLayer(t), rand.NewChaCha8([32]byte{})
	config := v1.ConfigFile{
		OS: "linux", Architecture: runtime.GOARCH, RootFS: v1.RootFS{Type: "layers"},
		Config: v1.Config{Entrypoint: []string{"date", "+%s%N"}, Env: []string{"PATH=/usr/bin:/bin"}},
	}
	var names []string
	for i, left := range []int64{0, size / 10, size * 2 / 10, size * 3 / 10, size * 4 / 10} {
		l := newLayer(t)
		if i == 0 {
			l.programs("date")
		}
		for ; left > 0; files++ {
			n := min(left, sampleSize(files))
			l.add(&tar.Header{Name: fmt.Sprintf("usr/share/%d/%d/%d", files/400, files/10, files), Size: n, Mode: 0o644}, io.LimitReader(random, n))
			left -= n
		}
		diff := l.finish()
		config.RootFS.DiffIDs, names = append(config.RootFS.DiffIDs, diff), append(names, diff.Hex+"/layer.tar")
		archive.copy(names[i], l.file.Name())
		_ = os.Remove(l.file.Name()) // else at the test's end
	}
	manifest := []map[string]any{{"Config": "config.json", "RepoTags": []string{clockImage}, "Layers": names}}
	for name, v := range map[string]any{"config.json": config, "manifest.json": manifest} {
		b, err := json.Marshal(v)
		if err != nil {
			t.Fatal(err)
		}
		archive.text(name, string(b), 0o644)
	}
	archive.finish()
	return archive.file.Name(), files
}

// sampleSize returns the size of an image's i-th file: 43 kB on average.
func sampleSize(i int) int64 {
	switch {
	case i%1000 == 999:
		return 24 << 20
	case i%40 == 39:
		return 512 << 10
	}
	return 100 << (i % 9)
}

// finish closes the archive and returns its digest.
func (l *layer) finish() v1.Hash {
	l.t.Helper()
	err := l.tar.Close()
	digest, _, hashErr := v1.SHA256(io.NewSectionReader(l.file, 0, 1<<62))
	if err := errors.Join(err, hashErr, l.file.Close()); err != nil {
		l.t.Fatal(err)
	}
	return digest
}
