package containerfs

import (
	"archive/tar"
	"bytes"
	"os"
	"path/filepath"
	"testing"
)

// TestExtractStaysInside unpacks entries with links that lead out of the container's
// root, and checks that nothing outside changes.
func TestExtractStaysInside(t *testing.T) {
	machine, dir := t.TempDir(), t.TempDir()
	file := filepath.Join(machine, "file")
	if err := os.WriteFile(file, []byte("of the machine"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(machine, 0o700); err != nil {
		t.Fatal(err)
	}
	for name, entries := range map[string][]tar.Header{
		"directory replaced by a link": {
			{Name: "a/", Typeflag: tar.TypeDir, Mode: 0o777},
			{Name: "a", Typeflag: tar.TypeSymlink, Linkname: machine},
		},
		"file below a link": {
			{Name: "b", Typeflag: tar.TypeSymlink, Linkname: machine},
			{Name: "b/file", Typeflag: tar.TypeReg, Mode: 0o666},
		},
		"hard link": {
			{Name: "c", Typeflag: tar.TypeSymlink, Linkname: machine},
			{Name: "d", Typeflag: tar.TypeLink, Linkname: "c/file"},
		},
		"parent directories": {
			{Name: "../../.." + file, Typeflag: tar.TypeReg, Mode: 0o666},
		},
	} {
		t.Run(name, func(t *testing.T) {
			root, err := OpenFolder(dir)
			if err != nil {
				t.Fatal(err)
			}
			defer root.Close()
			_ = root.Extract("/", archive(t, entries), false) // an error is fine, too
			for path, want := range map[string]os.FileMode{machine: 0o700 | os.ModeDir, file: 0o600} {
				info, err := os.Stat(path)
				if err != nil {
					t.Fatal(err)
				}
				if info.Mode() != want {
					t.Errorf("%s has mode %v, want %v", path, info.Mode(), want)
				}
			}
			if text, err := os.ReadFile(file); string(text) != "of the machine" {
				t.Errorf("the machine's file has %q, %v", text, err)
			}
		})
	}
}

// TestExtractModes: directories get their permissions after their contents.
func TestExtractModes(t *testing.T) {
	dir := t.TempDir()
	root, err := OpenFolder(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()
	err = root.Extract("/", archive(t, []tar.Header{
		{Name: "closed/", Typeflag: tar.TypeDir, Mode: 0o500},
		{Name: "closed/file", Typeflag: tar.TypeReg, Mode: 0o640},
	}), false)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.Chmod(filepath.Join(dir, "closed"), 0o700) }) // otherwise it cannot be removed
	for name, want := range map[string]os.FileMode{"closed": 0o500 | os.ModeDir, "closed/file": 0o640} {
		if info, err := os.Stat(filepath.Join(dir, name)); err != nil || info.Mode() != want {
			t.Errorf("%s: %v, %v, want mode %v", name, info, err, want)
		}
	}
}

func archive(t *testing.T, entries []tar.Header) *bytes.Buffer {
	t.Helper()
	b := &bytes.Buffer{}
	w := tar.NewWriter(b)
	for i := range entries {
		if err := w.WriteHeader(&entries[i]); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return b
}
