package containerfs

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); errors.Is(err, unix.ENOTSUP) {
		t.Skipf("the file system lacks a feature: %v", err)
	} else if err != nil {
		t.Fatal(err)
	}
}

// acl returns an ACL that lets this user read, in the format of linux/posix_acl_xattr.h.
func acl() []byte {
	value := binary.LittleEndian.AppendUint32(nil, 2)
	for _, tag := range []uint32{0x01, 0x02, 0x04, 0x10, 0x20} {
		value = binary.LittleEndian.AppendUint32(value, tag|7<<16)
		value = binary.LittleEndian.AppendUint32(value, uint32(os.Getuid()))
	}
	return value
}

// writeSparse writes a byte at each offset of a file of some size.
func writeSparse(path string, size int64, offsets ...int64) error {
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	for _, offset := range offsets {
		_, writeErr := f.WriteAt([]byte("x"), offset)
		err = errors.Join(err, writeErr)
	}
	return errors.Join(err, f.Truncate(size), f.Close())
}

// fillVolume creates all kinds of files below dir.
func fillVolume(t *testing.T, dir string) {
	at := func(name string) string { return filepath.Join(dir, name) }
	must(t,
		os.MkdirAll(at("shared/old"), 0o755), os.WriteFile(at("shared/no-acl"), []byte("text"), 0o640),
		unix.Setxattr(at("shared"), inode.DefaultACL, acl(), 0), unix.Chmod(at("shared"), 0o3770),
		os.WriteFile(at("shared/inherits"), nil, 0o644), os.WriteFile(at("odd \xff\n=name"), nil, 0o400),
		unix.Setxattr(at("shared/no-acl"), "user.a=b%3D", []byte("\x00\n"), 0), unix.Setxattr(dir, "user.empty", nil, 0),
		writeSparse(at("disk \xff"), 1<<40, 0, 1<<33), unix.Setxattr(at("disk \xff"), "user.etag", []byte("1"), 0),
		writeSparse(at("hole"), 1<<30), writeSparse(at("tail"), 1<<20+1, 1<<20), os.WriteFile(at("zeros"), make([]byte, 1<<16), 0o600),
		unix.Mkfifo(at("fifo"), 0), unix.Setxattr(at("fifo"), inode.AccessACL, acl(), 0), os.Symlink("missing", at("link")),
		os.Link(at("fifo"), at("fifo2")), os.Link(at("link"), at("link2")), os.Link(at("tail"), at("tail2")), unix.Chmod(at("tail"), 0o6755),
		inode.SetTimes(unix.AT_FDCWD, at("zeros"), time.Unix(-5, 7), time.Unix(1<<33+1<<32, 9)),
	)
}

// describeTree returns a line for each file below dir.
func describeTree(t *testing.T, dir string) string {
	var text strings.Builder
	must(t, filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		var st unix.Stat_t
		must(t, err, unix.Lstat(path, &st))
		target, _ := os.Readlink(path)
		fd, err := unix.Open(path, unix.O_PATH|unix.O_NOFOLLOW, 0)
		must(t, err)
		defer unix.Close(fd)
		attributes, err := inode.Attributes(fd)
		must(t, err)
		fmt.Fprintf(&text, "%q %o %d links, %v %q %q", strings.TrimPrefix(path, dir), st.Mode, st.Nlink, st.Mtim, target, attributes)
		if e.Type().IsRegular() {
			f, err := os.Open(path)
			must(t, err)
			defer f.Close()
			extents, err := inode.Extents(f, st.Size)
			var data bytes.Buffer
			_, readErr := data.ReadFrom(inode.Data(f, extents))
			must(t, err, readErr)
			fmt.Fprintf(&text, " %d %v %q", st.Size, extents, bytes.ReplaceAll(data.Bytes(), []byte{0}, nil))
		}
		text.WriteString("\n")
		return nil
	}))
	return text.String()
}

func openTestRoot(t *testing.T) (*Root, string) {
	dir := t.TempDir()
	root, err := OpenFolder(dir)
	must(t, err)
	t.Cleanup(func() { root.Close() })
	return root, dir
}

func backUpAndRestore(t *testing.T, from *Root) (archive []byte, dir string, losses []string) {
	var b bytes.Buffer
	must(t, Child{}.BackUp(t.Context(), from, "volume", "volume", &b))
	to, dir := openTestRoot(t)
	must(t, unix.Setxattr(dir, inode.DefaultACL, acl(), 0)) // nothing may inherit it
	losses, err := Child{}.Restore(t.Context(), to, bytes.NewReader(b.Bytes()))
	must(t, err)
	return b.Bytes(), filepath.Join(dir, "volume"), losses
}

func TestRestoreEqualsOriginal(t *testing.T) {
	t.Parallel()
	from, dir := openTestRoot(t)
	volume := filepath.Join(dir, "volume")
	fillVolume(t, volume)
	want := describeTree(t, volume)
	archive, restored, losses := backUpAndRestore(t, from)
	if got := describeTree(t, restored); got != want || len(losses) > 0 || len(archive) > 1<<20 {
		t.Errorf("%d bytes, losses %q, and\n%s\nwant\n%s", len(archive), losses, got, want)
	}

	if version, _ := exec.Command("tar", "--version").Output(); !bytes.Contains(version, []byte("GNU tar")) {
		return
	}
	tar := exec.Command("tar", "-xp", "--no-same-owner", "--xattrs", "--xattrs-include=user.*")
	tar.Dir, tar.Stdin = t.TempDir(), bytes.NewReader(archive)
	if out, err := tar.CombinedOutput(); err != nil {
		t.Fatalf("tar: %v: %s", err, out)
	}
	for _, name := range []string{"disk \xff", "hole", "tail", "shared/no-acl"} {
		if got, want := describeTree(t, filepath.Join(tar.Dir, "volume", name)), describeTree(t, filepath.Join(volume, name)); got != want {
			t.Errorf("tar makes %q %s, want %s", name, got, want)
		}
	}
}

func TestRestoreOfExtremes(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	from, dir := openTestRoot(t)
	deep := "volume" + strings.Repeat("/"+strings.Repeat("d", 200), 45)
	offsets := make([]int64, inode.MaxExtents+50)
	for i := range offsets {
		offsets[i] = int64(i) << 13
	}
	tree, err := os.OpenRoot(dir)
	must(t, err)
	defer tree.Close()
	must(t, tree.MkdirAll(deep, 0o755), tree.WriteFile(deep+"/file", []byte("deep"), 0o644),
		unix.Mknod(filepath.Join(dir, "volume/db.sock"), unix.S_IFSOCK|0o600, 0), writeSparse(filepath.Join(dir, "volume/sieve"), 1<<30, offsets...))

	_, restored, losses := backUpAndRestore(t, from)
	if want := `[a socket or device: "volume/db.sock"]`; fmt.Sprint(losses) != want {
		t.Errorf("the losses are %v, want %s", losses, want)
	}
	copied, err := os.OpenRoot(filepath.Dir(restored))
	must(t, err)
	defer copied.Close()
	if text, err := copied.ReadFile(deep + "/file"); string(text) != "deep" {
		t.Errorf("the deep file has %q, %v", text, err)
	}
	sieve, err := copied.Open("volume/sieve")
	must(t, err)
	defer sieve.Close()
	for _, offset := range offsets {
		if hole, err := sieve.Seek(offset, unix.SEEK_HOLE); err != nil || hole != offset+4096 {
			t.Fatalf("the data at %d ends at %d, %v", offset, hole, err)
		}
	}
}
