//go:build linux

package main

import (
	"archive/tar"
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log"
	mathrand "math/rand/v2"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// The application's image has this many files of this size in /app, which belong to user 1000.
const (
	appFiles    = 200
	appFileSize = 16 << 10
	appSize     = appFiles * appFileSize
	countApp    = "cat /app/* | wc -c"
)

// testImages are a base image with busybox, and an application with one more layer.
type testImages struct {
	base, app []byte // archives for `image load`
	ref       string // of the application, also in a registry
}

func newTestImages(t *testing.T) *testImages {
	t.Helper()
	server := httptest.NewServer(registry.New(registry.Logger(log.New(io.Discard, "", 0))))
	t.Cleanup(server.Close)
	busybox, err := os.ReadFile(lab.Program(t, "busybox"))
	noError(t, err)
	base, err := mutate.ConfigFile(empty.Image, &v1.ConfigFile{OS: "linux", Architecture: runtime.GOARCH, Config: v1.Config{StopSignal: "SIGKILL"}})
	noError(t, err)
	base = withLayer(t, base, func(add func(tar.Header, []byte)) {
		add(tar.Header{Name: "bin/busybox", Mode: 0o755}, busybox)
		add(tar.Header{Name: "conf/setting", Mode: 0o644}, []byte("image"))
		for _, applet := range []string{"sh", "cat", "wc", "cp", "sleep"} {
			add(tar.Header{Name: "bin/" + applet, Typeflag: tar.TypeSymlink, Linkname: "busybox"}, nil)
		}
	})
	app := withLayer(t, base, func(add func(tar.Header, []byte)) {
		add(tar.Header{Name: "app/", Typeflag: tar.TypeDir, Mode: 0o755, Uid: 1000}, nil)
		for i := range appFiles {
			noise := make([]byte, appFileSize)
			_, _ = rand.Read(noise) // it never fails
			add(tar.Header{Name: fmt.Sprint("app/", i), Mode: 0o644, Uid: 1000}, noise)
		}
	})
	ref := server.Listener.Addr().String() + "/app:1"
	appTag, appErr := name.NewTag(ref)
	baseTag, baseErr := name.NewTag("base:1")
	var baseArchive, appArchive bytes.Buffer
	noError(t, errors.Join(appErr, baseErr, remote.Write(appTag, app), tarball.Write(baseTag, base, &baseArchive), tarball.Write(appTag, app, &appArchive)))
	return &testImages{base: baseArchive.Bytes(), app: appArchive.Bytes(), ref: ref}
}

// withLayer returns an image with one more compressed layer.
func withLayer(t *testing.T, img v1.Image, files func(add func(tar.Header, []byte))) v1.Image {
	t.Helper()
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	files(func(h tar.Header, data []byte) {
		h.Size = int64(len(data))
		noError(t, w.WriteHeader(&h))
		_, _ = w.Write(data) // Close reports the error
	})
	noError(t, w.Close())
	layer, err := tarball.LayerFromOpener(func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(b.Bytes())), nil })
	noError(t, err)
	img, err = mutate.AppendLayers(img, layer)
	noError(t, err)
	return img
}

func noError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func (n *realNode) load(archive []byte) {
	n.t.Helper()
	if r := n.run(bytes.NewReader(archive), "image", "load"); r.code != 0 {
		n.t.Fatalf("image load: %+v", r)
	}
}

// An operation creates or removes an object that has the application's files.
type operation struct {
	prepare [][]string
	command []string
	input   []byte
	object  []string   // its type and name
	count   [][]string // the last of these commands prints the size of the object's files
}

func (op *operation) removes() bool { return op.command[1] == "rm" }

func operations(images *testImages) map[string]*operation {
	words := strings.Fields
	ref := images.ref
	countIn := func(args ...string) [][]string {
		return [][]string{slices.Concat(words("container run --rm --pull never"), args, []string{"sh", "-c", countApp})}
	}
	pull := words("image pull " + ref)
	write := words("container run --name writer " + ref + " cp -a /app /copy")
	run := words("container run -d --name new -v /app " + ref + " sleep 1000")
	countNew := [][]string{words("container start new"), {"container", "exec", "new", "sh", "-c", countApp}}
	return map[string]*operation{
		"load": {command: words("image load"), input: images.app, object: []string{"image", ref}, count: countIn(ref)},
		"pull": {command: pull, object: []string{"image", ref}, count: countIn(ref)},
		"commit": {
			prepare: [][]string{pull, write}, command: words("container commit writer made:1"), object: words("image made:1"),
			count: [][]string{append(words("container run --rm --pull never made:1 sh -c"), "cat /copy/* | wc -c")},
		},
		"run":          {prepare: [][]string{pull}, command: run, object: words("container new"), count: countNew},
		"container rm": {prepare: [][]string{pull, run}, command: words("container rm -fv new"), object: words("container new"), count: countNew},
		"image rm":     {prepare: [][]string{pull}, command: words("image rm " + ref), object: []string{"image", ref}, count: countIn(ref)},
		"volume rm": {
			prepare: [][]string{pull, countIn("-v", "app:/app", ref)[0]}, command: words("volume rm app"), object: words("volume app"),
			count: countIn("-v", "app:/app", "base:1"),
		},
	}
}

// TestNodeAlwaysStartsAgain interrupts each operation by a kill, a stop and a full disk. Each time
// the node starts again with what it had, the operation's object is complete or absent, the
// operation can be repeated, and nothing stays on the disk.
func TestNodeAlwaysStartsAgain(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	t.Run("one_user", func(t *testing.T) { onSmallMachine(t, false, testInterruptions) })
	t.Run("subordinate_IDs", func(t *testing.T) { onSmallMachine(t, true, testInterruptions) })
}

func testInterruptions(t *testing.T, n *realNode) {
	images := newTestImages(t)
	n.load(images.base)
	n.must("container", "run", "--name", "kept", "-v", "kept:/data", "base:1", "sh", "-c", "cat /note /data/note || echo a >/note && echo b >/data/note")
	n.removeOthers()
	c := crashTest{realNode: n, clean: n.files()}
	all := operations(images)
	c.stallLoad(all["load"])
	if !tier.Soaking() { // one interruption of each
		c.withFullDisk("image rm", all["image rm"])
		c.withFullDisk("load", all["load"])
		for _, name := range []string{"pull", "commit", "run", "container rm", "volume rm"} {
			c.withSignals(name, all[name], 1)
		}
		return
	}
	for name, op := range all {
		c.withFullDisk(name, op)
		c.withSignals(name, op, 16)
	}
}

// withFullDisk runs an operation with no free space, or too little.
func (c crashTest) withFullDisk(name string, op *operation) {
	free := mathrand.Int64N(appSize)
	if op.removes() {
		free = 0
	}
	c.interrupt(op, fmt.Sprintf("%s with %d free bytes", name, free), func(start func()) {
		c.fillDisk(free)
		start()
	})
}

// withSignals kills or stops the node at some points, which are spread over an operation's duration.
func (c crashTest) withSignals(name string, op *operation, points int) {
	c.prepare(op)
	took := c.repeat(op, op.removes())
	c.removeOthers()
	for point := range points {
		signal := []syscall.Signal{syscall.SIGKILL, syscall.SIGKILL, syscall.SIGTERM}[mathrand.IntN(3)]
		delay := time.Duration((float64(point) + mathrand.Float64()) / float64(points) * float64(took))
		c.interrupt(op, fmt.Sprintf("%v after %v of %s", signal, delay, name), func(start func()) {
			go start()
			time.Sleep(delay)
			c.end(signal)
		})
	}
}

// temporary matches the files of operations in progress.
var temporary = regexp.MustCompile(`\.partial$|^images/ingest/new\.|^volumes/\.`)

// A crashTest is a node with the container and the volume "kept".
type crashTest struct {
	*realNode
	clean []string // its files without other objects
}

// stallLoad stops the node while a layer is certainly half unpacked.
func (c crashTest) stallLoad(op *operation) {
	c.interrupt(op, "a stalled load", func(start func()) {
		rest, never := io.Pipe()
		go c.run(io.MultiReader(bytes.NewReader(op.input[:len(op.input)-appSize/4]), rest), op.command...)
		eventually.True(c.t, "a layer is half unpacked", func() bool {
			found, _ := filepath.Glob(filepath.Join(c.state, "images/layers*/*.partial/files/app/1")) // the pattern is valid
			return len(found) > 0
		})
		c.end(syscall.SIGKILL)
		noError(c.t, never.Close())
		start() // fails at once
	})
}

// interrupt lets disturb call start, which runs the operation, and then checks the node.
func (c crashTest) interrupt(op *operation, what string, disturb func(start func())) {
	c.prepare(op)
	done := make(chan result, 1)
	disturb(func() { done <- c.run(bytes.NewReader(op.input), op.command...) })
	r := <-done
	c.t.Logf("%s: exit %d: %.200s", what, r.code, strings.TrimSpace(r.err))
	c.end(syscall.SIGKILL)
	if _, err := os.Stat(filepath.Join(c.disk, "filler")); err == nil {
		c.fillDisk(0)
		if op.removes() && r.code != 0 {
			c.t.Error("a removal needs free space")
		}
	}
	c.start()
	if left := slices.DeleteFunc(c.files(), func(f string) bool { return !temporary.MatchString(f) }); len(left) > 0 {
		c.t.Errorf("the start leaves the temporary files %q", left)
	}
	exists := c.exists(op)
	c.freeDisk()
	if r.code == 0 && exists == op.removes() {
		c.t.Errorf("the operation has succeeded, but its object exists: %v", exists)
	}
	if exists {
		c.wantComplete(op)
	}
	c.repeat(op, exists)
	if got := c.must("container", "start", "-a", "kept"); got != "a\nb" {
		c.t.Errorf("the earlier container and volume have %q", got)
	}
	c.removeOthers()
	if left := slices.DeleteFunc(c.files(), func(f string) bool { return slices.Contains(c.clean, f) }); len(left) > 0 {
		c.t.Fatalf("these files stay: %q", left)
	}
}

func (c crashTest) prepare(op *operation) {
	for _, args := range op.prepare {
		c.must(args...)
	}
}

func (c crashTest) exists(op *operation) bool {
	return c.run(nil, op.object[0], "inspect", op.object[1]).code == 0
}

func (c crashTest) wantComplete(op *operation) {
	var r result
	eventually.True(c.t, "the object's files can be read", func() bool { // a container may still be reconnecting to the node
		for _, args := range op.count {
			r = c.run(nil, args...)
		}
		return !strings.Contains(r.out+r.err, "try again") && !strings.Contains(r.out+r.err, "is not running")
	})
	if strings.TrimSpace(r.out) != strconv.Itoa(appSize) {
		c.t.Errorf("%s: %+v, want %d bytes", op.object, r, appSize)
	}
}

// repeat runs the operation again, and returns its duration.
func (c crashTest) repeat(op *operation, exists bool) time.Duration {
	switch {
	case op.removes() && !exists:
		c.prepare(op)
	case !op.removes() && exists:
		c.must(op.object[0], "rm", "--force", op.object[1])
	}
	began := time.Now()
	if r := c.run(bytes.NewReader(op.input), op.command...); r.code != 0 || c.exists(op) == op.removes() {
		c.t.Fatalf("the repeated operation: %+v", r)
	}
	took := time.Since(began)
	if !op.removes() {
		c.wantComplete(op)
	}
	return took
}

// removeOthers removes all objects but the container "kept", with its image and volume.
func (n *realNode) removeOthers() {
	eventually.True(n.t, "other containers are gone", func() bool {
		others := slices.DeleteFunc(strings.Fields(n.must("container", "ls", "-a", "--format", "{{.Names}}")), func(name string) bool { return name == "kept" })
		return len(others) == 0 || n.run(nil, append([]string{"container", "rm", "-f"}, others...)...).code == 0
	})
	n.must("volume", "prune", "--all", "--force")
	n.must("image", "prune", "--all", "--force")
}

// TestDamagedLayer: commands name the damage and keep a good archive, and a load repairs it
// beside a running container.
func TestDamagedLayer(t *testing.T) {
	tier.CI(t)
	onSmallMachine(t, false, func(t *testing.T, n *realNode) {
		images, backup := newTestImages(t), filepath.Join(n.disk, "backup.tar")
		n.load(images.app)
		n.must("image", "save", "-o", backup, images.ref)
		good, err := os.ReadFile(backup)
		noError(t, err)
		n.must("container", "run", "-d", "--name", "old", images.ref, "sleep", "1000")
		files, _ := filepath.Glob(filepath.Join(n.state, "images/layers*/*/app/7")) // the pattern is valid
		noError(t, os.Remove(files[0]))
		n.end(syscall.SIGKILL)
		n.start()
		for _, args := range [][]string{{"image", "save", "-o", backup, images.ref}, {"container", "run", "--rm", images.ref, "sh"}} {
			if r := n.run(nil, args...); r.code == 0 || !strings.Contains(r.err, "is damaged") || !strings.Contains(r.err, "app/7") || !strings.Contains(r.err, "load or pull") {
				t.Errorf("%s: %+v", args, r)
			}
		}
		n.must("image", "load", "-i", backup)
		if got := n.must("container", "run", "--rm", images.ref, "sh", "-c", countApp); got != strconv.Itoa(appSize) {
			t.Errorf("after the repair the image has %s bytes", got)
		}
		n.must("image", "prune", "--force")
		eventually.True(n.t, "the running container still has its files", func() bool { return n.run(nil, "container", "exec", "old", "cat", "/app/8").code == 0 })
		if now, err := os.ReadFile(backup); err != nil || !bytes.Equal(now, good) {
			t.Errorf("the archive has %d of %d bytes, error %v", len(now), len(good), err)
		}
	})
}

// TestHideFromContainer: a running container does not see the directory of a node that starts later.
func TestHideFromContainer(t *testing.T) {
	t.Parallel()
	test := func(t *testing.T, n *realNode) {
		n.load(newTestImages(t).base)
		shared := filepath.Join(n.disk, "shared")
		noError(t, os.Mkdir(shared, 0o755))
		n.must("container", "run", "-d", "--name", "curious", "-v", shared+":/shared", "base:1", "sleep", "1000")
		later := &realNode{t: t, state: filepath.Join(shared, "n2"), addr: "127.0.0.3", log: n.log}
		later.start()
		if got := n.must("container", "exec", "curious", "sh", "-c", "echo /shared/* /shared/n2/*"); got != "/shared/n2 /shared/n2/*" {
			t.Errorf("the container sees %s", got)
		}
	}
	t.Run("one_user", func(t *testing.T) { onSmallMachine(t, false, test) })
	t.Run("subordinate_IDs", func(t *testing.T) { onSmallMachine(t, true, test) })
}

// TestUninstallWithSubordinateIDs: a volume has files that the user cannot remove with "rm".
func TestUninstallWithSubordinateIDs(t *testing.T) {
	onSmallMachine(t, true, func(t *testing.T, n *realNode) {
		n.load(newTestImages(t).base)
		n.must("container", "run", "--rm", "-v", "data:/data", "base:1", "sh", "-c", "busybox mkdir /data/db && echo >/data/db/file && busybox chown -R 999 /data/db")
		if err := os.Remove(filepath.Join(n.state, "volumes/data/_data/db/file")); !errors.Is(err, os.ErrPermission) {
			t.Fatalf("the user can remove the file: %v", err)
		}
		n.must("uninstall", "--force")
		if _, err := os.Stat(n.state); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("the state directory is left: %v", err)
		}
	})
}
