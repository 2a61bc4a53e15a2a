package containerfs

import (
	"archive/tar"
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

func TestMain(m *testing.M) {
	MaybeChild()
	os.Exit(m.Run())
}

// TestChild reads and writes files to which only the container's root has access.
func TestChild(t *testing.T) {
	dir := t.TempDir()
	closed := filepath.Join(dir, "closed")
	if err := os.Mkdir(closed, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(closed, "file"), []byte("hello"), 0); err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(closed, 0); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.Chmod(closed, 0o700) }) // else it cannot be removed
	root, err := OpenFolder(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()
	ctx, c := t.Context(), Child{}
	var b bytes.Buffer
	if err := c.Archive(ctx, root, "/closed/file", &b); err != nil {
		t.Fatal(err)
	}
	archived := tar.NewReader(&b)
	if h, err := archived.Next(); err != nil || h.Name != "file" || h.Size != 5 || h.Uid != 0 || h.Gid != 0 {
		t.Errorf("the archive has %+v, %v, want a file of root's", h, err)
	}
	for size, fits := range map[int]bool{maxEdited: true, maxEdited + 8<<10: false} {
		if err := os.WriteFile(filepath.Join(dir, "hosts"), make([]byte, size), 0o644); err != nil {
			t.Fatal(err)
		}
		err := c.Edit(ctx, root, "/hosts", func([]byte) []byte { return []byte("new") })
		if content, _ := os.ReadFile(filepath.Join(dir, "hosts")); (err == nil && string(content) == "new") != fits {
			t.Errorf("a file of %d bytes has %d after Edit, %v", size, len(content), err)
		}
	}
	if err := os.Remove(filepath.Join(dir, "hosts")); err != nil {
		t.Fatal(err)
	}
	// The container has only one user, who gets the files of all others.
	entries := []tar.Header{{Name: "new", Typeflag: tar.TypeReg, Mode: 0o604, Uid: 70, Gid: 70}}
	if err := c.Extract(ctx, root, "/closed", archive(t, entries), false); err != nil {
		t.Error(err)
	}
	if st, err := c.Stat(ctx, root, "/closed/new"); err != nil || st.Name != "new" || st.Mode != 0o604 {
		t.Errorf("stat says %+v, %v", st, err)
	}
	if _, err := c.Stat(ctx, root, "/closed/nothing"); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("stat of nothing: %v", err)
	}
	if err := c.Extract(ctx, root, "/closed/new", archive(t, nil), false); !errors.Is(err, syscall.ENOTDIR) {
		t.Errorf("extract into a file: %v", err)
	}
	changes, err := c.Changes(ctx, &Overlay{Upper: dir})
	if err != nil || len(changes) != 3 || changes[1] != (Change{"/closed/file", Added}) {
		t.Errorf("changes are %v, %v", changes, err)
	}
	b.Reset()
	if err := c.WriteLayer(ctx, &Overlay{Upper: dir}, &b); err != nil || b.Len() < 5*512 {
		t.Errorf("the layer has %d bytes, %v", b.Len(), err)
	}
}

// TestCapabilities: a program keeps its capabilities when it is copied into a container and
// out of it.
func TestCapabilities(t *testing.T) {
	root, err := OpenFolder(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()
	const bind = "\x01\x00\x00\x02\x00\x04\x00\x00" + "\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00" // cap_net_bind_service=ep
	entries := []tar.Header{{Name: "web", Typeflag: tar.TypeReg, Mode: 0o755, PAXRecords: map[string]string{capabilityRecord: bind}}}
	if err := (Child{}).Extract(t.Context(), root, "/", archive(t, entries), false); err != nil {
		t.Fatal(err)
	}
	var b bytes.Buffer
	if err := (Child{}).Export(t.Context(), root, nil, &b); err != nil {
		t.Fatal(err)
	}
	if h, err := tar.NewReader(&b).Next(); err != nil || h.PAXRecords[capabilityRecord] != bind {
		t.Errorf("the archive has %+v, %v", h, err)
	}
}

// TestArchiveNames: the names in an archive begin like Docker's.
func TestArchiveNames(t *testing.T) {
	dir := t.TempDir()
	if err := os.MkdirAll(filepath.Join(dir, "a", "b"), 0o700); err != nil {
		t.Fatal(err)
	}
	root, err := OpenFolder(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()
	for name, want := range map[string]string{"/": "/ /a/ /a/b/", "/.": "./ ./a/ ./a/b/", "/a": "a/ a/b/", "a/b/": "b/"} {
		var b bytes.Buffer
		if err := root.Archive(name, &b); err != nil {
			t.Fatal(err)
		}
		var names []string
		for in := tar.NewReader(&b); ; {
			h, err := in.Next()
			if err != nil {
				break
			}
			names = append(names, h.Name)
		}
		if got := strings.Join(names, " "); got != want {
			t.Errorf("%s: %s, want %s", name, got, want)
		}
	}
}

// TestArchiveIncomplete: an archive that lacks files has no end, so that readers notice.
func TestArchiveIncomplete(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can make a file that the child may not read")
	}
	dir := t.TempDir()
	file := filepath.Join(dir, "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Chown(file, 4321, 4321); err != nil { // the child's namespace does not have this user
		t.Fatal(err)
	}
	root, err := OpenFolder(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()
	var b bytes.Buffer
	if err := (Child{}).Archive(t.Context(), root, "/.", &b); !errors.Is(err, fs.ErrPermission) {
		t.Errorf("archive of an unreadable file: %v", err)
	}
	if bytes.HasSuffix(b.Bytes(), make([]byte, 1024)) {
		t.Errorf("the archive of %d bytes has an end", b.Len())
	}
}
