package backup

import (
	"archive/tar"
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"strings"
	"testing"
)

// sample returns an archive whose manifest lists the volume data, and that has these entries.
func sample(t testing.TB, entries ...tar.Header) []byte {
	t.Helper()
	var out bytes.Buffer
	w, err := NewWriter(&out, Manifest{NodeID: "node", Volumes: []string{"data"}}, []byte("store"))
	if err != nil {
		t.Fatal(err)
	}
	err = w.AddVolume(func(to io.Writer) error {
		files := tar.NewWriter(to)
		for _, h := range entries {
			if err := files.WriteHeader(&h); err != nil {
				return err
			}
		}
		return files.Close()
	})
	if err := errors.Join(err, w.Close()); err != nil {
		t.Fatal(err)
	}
	return out.Bytes()
}

// read returns the store, and a line for each entry of the volumes.
func read(archive []byte) (string, error) {
	r, err := NewReader(bytes.NewReader(archive))
	if err != nil {
		return "", err
	}
	text := string(r.Swarm)
	err = r.Finish(func(in io.Reader) error {
		for files := tar.NewReader(in); ; {
			h, err := files.Next()
			if errors.Is(err, io.EOF) {
				return nil
			}
			if err != nil {
				return err
			}
			text += "\n" + h.Name + ">" + h.Linkname
		}
	})
	return text, err
}

var files = []tar.Header{
	{Name: "data/_data/a", Typeflag: tar.TypeReg},
	{Name: "data/_data/hard", Typeflag: tar.TypeLink, Linkname: "data/_data/a"},
	{Name: "data/_data/soft", Typeflag: tar.TypeSymlink, Linkname: "a"},
}

const content = "store\ndata/_data/a>\ndata/_data/hard>data/_data/a\ndata/_data/soft>a"

func TestDamageIsNoticed(t *testing.T) {
	archive := sample(t, files...)
	if got, err := read(archive); err != nil || got != content {
		t.Fatalf("read = %q, %v", got, err)
	}
	for i := range archive {
		if _, err := read(archive[:i]); err == nil {
			t.Errorf("the first %d of %d bytes count as a backup", i, len(archive))
		}
		changed := bytes.Clone(archive)
		changed[i] ^= 1
		if got, err := read(changed); err == nil && got != content {
			t.Errorf("a change of byte %d goes unnoticed: %q", i, got)
		}
	}
}

func TestForeignEntry(t *testing.T) {
	if _, err := read(sample(t, tar.Header{Name: "other/file", Typeflag: tar.TypeReg})); err == nil || !strings.Contains(err.Error(), "none of its volumes") {
		t.Errorf("read: %v", err)
	}
}

func FuzzReader(f *testing.F) {
	f.Add(sample(f, files...))
	f.Add([]byte("no backup"))
	f.Fuzz(func(t *testing.T, archive []byte) {
		text, err := read(archive)
		if err != nil && err.Error() == "" || err == nil && len(text) > 2000*len(archive) {
			t.Errorf("read = %d bytes, %q", len(text), err)
		}
	})
}

func TestLacksIPv6(t *testing.T) {
	for text, want := range map[string]bool{
		`{"Version":"dev"}`: true, `{"SwarmID":"s"}`: false, `{"SwarmID":"s","NoIPv6":true}`: true,
	} {
		var m Manifest
		if err := json.Unmarshal([]byte(text), &m); err != nil || m.LacksIPv6() != want {
			t.Errorf("%s: want %t; %v", text, want, err)
		}
	}
}
