package image

import (
	"archive/tar"
	"bytes"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/image/tarfile"
)

// regularLayers are layers that must get a recipe.
func regularLayers(t testing.TB) [][]byte {
	at, long := time.Unix(1700000000, 5), strings.Repeat("long/", 60)
	return [][]byte{
		tarOf(t),
		append(tarOf(t, file{name: "a", text: "a"}), "data after the end"...),
		tarOf(t, file{name: "./", kind: tar.TypeDir, mode: 0o700}, file{name: "/abs", text: "a"}, file{name: "./x/../y", text: "y"}, file{name: "\xff", text: "no UTF-8"}),
		tarOf(t, file{name: "d/e/f", text: "implied", time: at}, file{name: "d/", kind: tar.TypeDir, mode: 0o1777, time: at, uid: 3}, file{name: "d/g"}, file{name: long + "a", text: "a"}),
		tarOf(t, file{name: "a", text: "a", mode: 0o6755, uid: 5, pax: map[string]string{xattrPrefix + "user.a": "b", xattrPrefix + "trusted.a": "b"}},
			file{name: "d/hard", kind: tar.TypeLink, link: "a", mode: 0o4711, uid: 5, time: at}, file{name: "old", time: time.Unix(-5, 0)}),
		tarOf(t, file{name: "a", text: "a"}, file{name: "s", kind: tar.TypeSymlink, link: "a", time: at}, file{name: "h", kind: tar.TypeLink, link: "s", mode: 0o700}, file{name: "p", kind: tar.TypeFifo}),
		tarOf(t, file{name: "d/.wh.a", text: "contents", uid: 4}, file{name: "d/.wh..wh..opq"}, file{name: "d/b", kind: tar.TypeChar}),
	}
}

// irregularLayers are layers that go-archive has to unpack or refuse.
func irregularLayers(t testing.TB) [][]byte {
	dirPath, link := file{name: "d/", kind: tar.TypeDir, mode: 0o755}, file{name: "l", kind: tar.TypeSymlink, link: "d"}
	return [][]byte{
		[]byte("no archive"),
		tarOf(t, file{name: "a", text: "truncated"})[:515],
		tarOf(t, file{name: "a", text: "first"}, file{name: "a", text: "second"}),
		tarOf(t, dirPath, file{name: "d/a", text: "a"}, file{name: "d", text: "a file"}),
		tarOf(t, dirPath, link, file{name: "l/a", text: "through a link"}),
		tarOf(t, dirPath, link, file{name: "l/", kind: tar.TypeDir}),
		tarOf(t, dirPath, link, file{name: "d/a"}, file{name: "h", kind: tar.TypeLink, link: "l/a"}),
		tarOf(t, file{name: "../out", text: "a"}),
		tarOf(t, file{name: "h", kind: tar.TypeLink, link: "../recipe"}),
		tarOf(t, file{name: ".wh..."}),
	}
}

// staged gives a layer to a child process with a task.
func staged(t *testing.T, s *Store, task string, layer []byte) (*stagedLayer, error) {
	l := must(s.stage(task, v1.Hash{}))
	t.Cleanup(l.discard)
	_, _ = l.Write(layer) // finish has the reason
	return l, l.finish()
}

func TestWhichLayersGetRecipes(t *testing.T) {
	s := open(t)
	for irregular, layers := range map[bool][][]byte{false: regularLayers(t), true: irregularLayers(t)} {
		for i, layer := range layers {
			if l, err := staged(t, s, taskReceive, layer); err != nil || l.Irregular != irregular {
				t.Errorf("layer %d: %+v, error %v; want irregular: %v", i, l.unpacked, err, irregular)
			}
		}
	}
}

// FuzzExtract: no byte of a layer is lost, and its files are those that go-archive unpacks.
func FuzzExtract(f *testing.F) {
	available := testKinds()
	for _, layer := range slices.Concat(regularLayers(f), irregularLayers(f)) {
		for k := range available {
			f.Add(layer, uint8(k))
		}
	}
	f.Fuzz(func(t *testing.T, layer []byte, k uint8) {
		s, began := open(t), time.Now().Add(-time.Second)
		setKind(s, available[int(k)%len(available)])
		l, err := staged(t, s, taskReceive, layer)
		if err != nil && strings.Contains(err.Error(), "too large") {
			return
		}
		if err != nil || l.diff() != digestOf(layer) || l.Size != int64(len(layer)) {
			t.Fatalf("%+v, error %v", l.unpacked, err)
		}
		if l.Irregular {
			if !bytes.Equal(must(os.ReadFile(l.dir.archive())), layer) {
				t.Error("another archive was kept")
			}
			return
		}
		var again bytes.Buffer
		if err := l.source(l.dir.files()).writeTo(&again, 0); err != nil || !bytes.Equal(again.Bytes(), layer) {
			t.Errorf("the recipe gives another archive, error %v", err)
		}
		other, err := staged(t, s, taskUnpackAny, layer)
		if err != nil {
			return // it writes each header again, which not all allow
		}
		if got, want := listFiles(l.dir.files(), began), listFiles(other.dir.files(), began); got != want {
			t.Errorf("files:\n%s\ngo-archive has:\n%s", got, want)
		}
	})
}

// listFiles describes the files below root, without times that are near now.
func listFiles(root string, began time.Time) string {
	var list strings.Builder
	_ = filepath.WalkDir(root, func(path string, _ fs.DirEntry, _ error) error { // what cannot be read is left out of both lists
		var st unix.Stat_t
		_ = unix.Lstat(path, &st)
		if at := time.Unix(st.Mtim.Unix()); at.After(began) && time.Until(at) < time.Second {
			st.Mtim = unix.Timespec{}
		}
		var contents []byte
		if st.Mode&unix.S_IFMT == unix.S_IFREG {
			contents, _ = os.ReadFile(path)
		}
		link, _ := os.Readlink(path)
		names := make([]byte, 4<<10)
		n, _ := unix.Llistxattr(path, names)
		xattrs := slices.Sorted(strings.SplitSeq(string(names[:max(n, 0)]), "\x00"))
		fmt.Fprintf(&list, "%q %o %d:%d %d links %v %q %q %q\n", path[len(root):], st.Mode, st.Uid, st.Gid, st.Nlink, st.Mtim, contents, link, xattrs)
		return nil
	})
	return list.String()
}

// TestDeviceAsWhiteout: some tools mark a deleted file as an overlay does.
func TestDeviceAsWhiteout(t *testing.T) {
	for _, task := range []string{taskExtract, taskUnpackAny} {
		l, err := staged(t, open(t), task, tarOf(t, file{name: "gone", kind: tar.TypeChar}))
		if err != nil || tarfile.TypeOf(unix.AT_FDCWD, filepath.Join(l.dir.files(), "gone")) != unix.S_IFCHR {
			t.Errorf("%s leaves no whiteout, error %v", task, err)
		}
	}
}

// TestSparseFile: the archive has less than the file, so that cannot stand for it.
func TestSparseFile(t *testing.T) {
	const sparseMap = "1\n4096\n4\n"
	layer := tarOf(t, file{name: "a", text: sparseMap + strings.Repeat("\x00", tarBlock-len(sparseMap)) + "data", pax: map[string]string{
		"GNU_sparse.major": "1", "GNU_sparse.minor": "0", "GNU_sparse.realsize": "4100",
	}})
	layer = bytes.ReplaceAll(layer, []byte("GNU_sparse"), []byte("GNU.sparse")) // which the writer would drop
	s := openEarly(t)
	dir := unpack(t, s, load(t, s, savedArchive(t, layer, layer)))
	if b, err := os.ReadFile(filepath.Join(dir, "a")); err != nil || string(b) != strings.Repeat("\x00", 4096)+"data" {
		t.Errorf("the file has %d bytes, error %v", len(b), err)
	}
	wantSaved(t, s, "app:1", layer)
}

// TestForeignOwner: the error for an owner outside the subordinate IDs names the remedy.
func TestForeignOwner(t *testing.T) {
	if !slices.Contains(testKinds(), ManyUsers) {
		t.Skip("it needs root")
	}
	s, layer := openEarly(t), tarOf(t, file{name: "a", text: "a", uid: 100000})
	setKind(s, ManyUsers)
	if _, _, err := s.Unpack(t.Context(), load(t, s, savedArchive(t, layer, layer))); err == nil || !strings.Contains(err.Error(), "/etc/subuid") {
		t.Errorf("error %v", err)
	}
}
