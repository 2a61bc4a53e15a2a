package mirror

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/model"
)

func must(t testing.TB, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); errors.Is(err, unix.ENOTSUP) {
		t.Skipf("the file system lacks a feature: %v", err)
	} else if err != nil {
		t.Fatal(err)
	}
}

func set[T any](t *testing.T, variable *T, value T) {
	before := *variable
	*variable = value
	t.Cleanup(func() { *variable = before })
}

// A pair is a volume and the directory that receives its copy.
type pair struct {
	t        *testing.T
	data, to string // paths
	from, at int    // the volume's parent, and to
	durable  bool
	// edit may change what the sender writes.
	edit func(io.Writer) io.Writer
}

func newPair(t *testing.T, dir string) *pair {
	p := &pair{t: t, data: filepath.Join(dir, "db/_data"), to: t.TempDir(), durable: true}
	must(t, os.MkdirAll(p.data, 0o755))
	p.from, p.at = openDir(t, dir), openDir(t, p.to)
	return p
}

func openDir(t *testing.T, dir string) int {
	fd, err := unix.Open(dir, unix.O_PATH|unix.O_CLOEXEC, 0)
	must(t, err)
	t.Cleanup(func() { unix.Close(fd) })
	return fd
}

func (p *pair) path(name string) string { return filepath.Join(p.data, name) }

func (p *pair) copied() string { return filepath.Join(p.to, TreeDir, dataPath) }

type duplex struct {
	io.Reader
	io.Writer
}

func (p *pair) try() (progress model.CopyProgress, fingerprint string, err error) {
	a, b := net.Pipe()
	received := make(chan error)
	go func() {
		err := Receive(p.at, b, p.durable, new(Meter))
		b.Close()
		received <- err
	}()
	peer := duplex{a, a}
	if p.edit != nil {
		peer.Writer = p.edit(a)
	}
	var m Meter
	if fingerprint, err = Send(p.from, "db", peer, false, &m); err != nil {
		a.Close()
	}
	err = errors.Join(err, <-received)
	return m.Progress(), fingerprint, err
}

// pass expects an equal copy.
func (p *pair) pass() (model.CopyProgress, string) {
	p.t.Helper()
	progress, fingerprint, err := p.try()
	if err != nil {
		p.t.Fatal(err)
	}
	if got, want := describe(p.t, p.copied()), describe(p.t, p.data); got != want {
		p.t.Fatalf("the copy has\n%s\nwant\n%s", got, want)
	}
	return progress, fingerprint
}

// describe returns a line for each file below dir, without any code of the walk.
func describe(t *testing.T, dir string) string {
	var text strings.Builder
	first := make(map[uint64]string)
	must(t, filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		var st unix.Stat_t
		must(t, err, unix.Lstat(path, &st))
		name := strings.TrimPrefix(path, dir)
		if first[st.Ino] == "" {
			first[st.Ino] = name
		}
		target, _ := os.Readlink(path)
		fd, err := unix.Open(path, unix.O_PATH|unix.O_NOFOLLOW, 0)
		must(t, err)
		defer unix.Close(fd)
		attributes, err := inode.Attributes(fd)
		must(t, err)
		fmt.Fprintf(&text, "%q = %q %o %d:%d %v %q %q", name, first[st.Ino], st.Mode, st.Uid, st.Gid, st.Mtim, target, attributes)
		if e.Type().IsRegular() {
			f, err := os.Open(path)
			must(t, err)
			defer f.Close()
			extents, err := inode.Extents(f, st.Size)
			data, readErr := io.ReadAll(inode.Data(f, extents))
			must(t, err, readErr)
			fmt.Fprintf(&text, " %d %v %.4x", st.Size, extents, sha256.Sum256(data))
		}
		text.WriteString("\n")
		return nil
	}))
	return text.String()
}

func writeTo(path string, offset int64, data []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o644)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(data, offset)
	return errors.Join(err, f.Close())
}

// tick is longer than a tick of the kernel's coarse clock.
const tick = 15 * time.Millisecond

// withTable returns a pair with a large file that the next pass gives a stamp.
func withTable(t *testing.T, dir string) *pair {
	set(t, &racyWindow, tick)
	p := newPair(t, dir)
	must(t, os.WriteFile(p.path("table"), bytes.Repeat([]byte("row "), minFlushed), 0o600))
	time.Sleep(tick)
	return p
}

func TestPassSendsOnlyChanges(t *testing.T) {
	p := withTable(t, t.TempDir())
	p.pass()
	if progress, _ := p.pass(); progress.Sent > 0 || progress.Bytes > 0 && stampsWork(p.from) {
		t.Errorf("a pass without changes: %+v", progress)
	}
	info, err := os.Stat(p.path("table"))
	must(t, err, writeTo(p.path("table"), 3*blockSize, []byte("new")), os.Chtimes(p.path("table"), time.Time{}, info.ModTime()))
	if progress, _ := p.pass(); progress.Sent != blockSize {
		t.Errorf("a pass after a change that keeps time and size: %+v", progress)
	}
	must(t, os.Rename(p.path("table"), p.path("table2")))
	if progress, _ := p.pass(); progress.Sent > 0 {
		t.Errorf("a pass after a rename: %+v", progress)
	}
	must(t, os.Remove(filepath.Join(p.to, indexFile)), writeTo(filepath.Join(p.copied(), "table2"), 0, make([]byte, 10)))
	if progress, _ := p.pass(); progress.Sent != blockSize {
		t.Errorf("a pass after a power cut that has lost a block: %+v", progress)
	}
}

func TestWritesThroughMapping(t *testing.T) {
	dirs := []string{t.TempDir()}
	if inMemory, err := os.MkdirTemp("/dev/shm", "ovnd-mirror"); err == nil { //nolint:usetesting // it has to be a tmpfs
		defer os.RemoveAll(inMemory)
		dirs = append(dirs, inMemory)
	}
	for _, dir := range dirs {
		p := withTable(t, dir)
		must(t, os.WriteFile(p.path("small"), make([]byte, pageSize), 0o600))
		for _, name := range []string{"table", "small"} {
			f, err := os.OpenFile(p.path(name), os.O_RDWR, 0)
			must(t, err)
			page, err := unix.Mmap(int(f.Fd()), 0, pageSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
			must(t, err, f.Close())
			for range 3 {
				page[0]++
				time.Sleep(2 * tick)
				p.pass()
			}
			must(t, unix.Munmap(page))
		}
	}
}

func TestStampsThatProveNothing(t *testing.T) {
	p := withTable(t, t.TempDir())
	racyWindow = time.Hour
	p.pass()
	if progress, _ := p.pass(); progress.Bytes == 0 {
		t.Error("a pass has skipped a file that had just changed")
	}
	before := currentEpoch()
	setBack, rebooted := epoch{before.bootID, before.booted - int64(time.Second)}, epoch{"other", before.booted}
	if setBack.continues(before) || rebooted.continues(before) || !before.continues(setBack) {
		t.Error("stamps have to end with a reboot and with a step back of the clock, and only then")
	}
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }

func TestDamagedDataIsNoticed(t *testing.T) {
	p := withTable(t, t.TempDir())
	p.edit = func(to io.Writer) io.Writer {
		return writerFunc(func(b []byte) (int, error) {
			return to.Write(bytes.Replace(b, []byte("row row"), []byte("raw row"), 1))
		})
	}
	if _, _, err := p.try(); err == nil || !strings.Contains(err.Error(), `"/table": the copy's content differs`) {
		t.Errorf("got %v", err)
	}
	p.edit = nil
	p.pass()
}

func TestShortReads(t *testing.T) {
	p := newPair(t, t.TempDir())
	must(t, writeTo(p.path("file"), pageSize, bytes.Repeat([]byte("x"), blockSize)))
	p.edit = func(to io.Writer) io.Writer {
		return writerFunc(func(b []byte) (int, error) {
			n, err := io.Copy(to, iotest.OneByteReader(bytes.NewReader(b)))
			return int(n), err
		})
	}
	p.pass()
}

func TestReceiverStaysInside(t *testing.T) {
	outside := t.TempDir()
	secret := filepath.Join(outside, "secret")
	must(t, os.WriteFile(secret, []byte("secret"), 0o600))
	want := describe(t, outside)
	type record struct {
		op op
		entry
	}
	file := func(o op, depth int, name string) record {
		return record{o, entry{depth: depth, name: name, mode: unix.S_IFREG | 0o777}}
	}
	link := func(kind uint32, name, target string) record {
		return record{opCreate, entry{depth: 1, name: name, mode: kind, target: target}}
	}
	toDir, toFile := link(unix.S_IFLNK, "a", outside), link(unix.S_IFLNK, "a", secret)
	for name, records := range map[string][]record{
		"a path":                   {file(opCreate, 1, "../../../../.."+secret)},
		"the parent":               {{opKeep, entry{name: "..", mode: unix.S_IFDIR}}},
		"a file below a link":      {toDir, file(opCreate, 2, "secret")},
		"a link as a directory":    {toDir, {opKeep, entry{depth: 1, name: "a", mode: unix.S_IFDIR}}, file(opRemove, 2, "secret")},
		"a link as a file":         {toFile, file(opUpdate, 1, "a")},
		"a hard link by a link":    {toDir, link(hardLink, "b", Top+"/a/secret"), file(opUpdate, 1, "b")},
		"a hard link by a parent":  {link(hardLink, "b", "../../../../.."+secret), file(opUpdate, 1, "b")},
		"an absolute hard link":    {link(hardLink, "b", secret), file(opUpdate, 1, "b")},
		"an owner that cannot be":  {{opCreate, entry{depth: 1, name: "a", mode: unix.S_IFIFO, uid: math.MaxUint32}}},
		"a second copy beside it":  {file(opCreate, 0, "other")},
		"an attribute of no class": {{opCreate, entry{depth: 1, name: "a", mode: unix.S_IFDIR, attributes: map[string]string{"a": ""}}}},
	} {
		var stream bytes.Buffer
		w := newEncoder(&stream)
		w.header(header{})
		w.entry(opCreate, &entry{name: Top, mode: unix.S_IFDIR | 0o700, uid: uint32(os.Getuid()), gid: uint32(os.Getgid())})
		for _, r := range records {
			r.uid, r.gid = r.uid|uint32(os.Getuid()), uint32(os.Getgid())
			if w.entry(r.op, &r.entry); r.kind() == unix.S_IFREG && r.op != opRemove {
				w.end()
			}
		}
		w.end()
		must(t, w.to.Flush())
		err := Receive(openDir(t, t.TempDir()), duplex{&stream, io.Discard}, true, new(Meter))
		if err == nil || errors.Is(err, ErrCut) || describe(t, outside) != want {
			t.Errorf("%s: %v, and outside is\n%s", name, err, describe(t, outside))
		}
	}
}
