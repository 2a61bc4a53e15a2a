package image

import (
	"archive/tar"
	"bytes"
	"io"
	"testing"
)

// TestBudget: a layer cannot unpack to any size.
func TestBudget(t *testing.T) {
	var layer bytes.Buffer
	w := tar.NewWriter(&layer)
	for _, name := range []string{"a", "b"} {
		if err := w.WriteHeader(&tar.Header{Name: name, Size: 100, Mode: 0o644}); err != nil {
			t.Fatal(err)
		}
		if _, err := w.Write(make([]byte, 100)); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	for b, fits := range map[budget]bool{{size: 200, files: 2}: true, {size: 199, files: 2}: false, {size: 200, files: 1}: false} {
		if err := adapt(io.Discard, bytes.NewReader(layer.Bytes()), OneUser, &b, whiteoutEscaper(OneUser, "")); (err == nil) != fits {
			t.Errorf("a layer of 200 bytes in 2 files, with %+v left: %v", b, err)
		}
	}
	if b, err := newBudget(t.TempDir()); err != nil || b.size <= 0 || b.files <= 0 {
		t.Errorf("the disk has %+v, %v", b, err)
	}
}
