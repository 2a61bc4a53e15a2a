package backup

import (
	"archive/tar"
	"bytes"
	"cmp"
	"errors"
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/image/tarfile"
)

func dir(name string) tar.Header  { return tar.Header{Name: name + "/", Typeflag: tar.TypeDir} }
func file(name string) tar.Header { return tar.Header{Name: name, Typeflag: tar.TypeReg} }

func link(kind byte, name, target string) tar.Header {
	return tar.Header{Name: name, Typeflag: kind, Linkname: target}
}

// stream returns what a node sends for the volume data, with these entries after its directories.
func stream(t testing.TB, entries ...tar.Header) []byte {
	t.Helper()
	var out bytes.Buffer
	w, err := NewVolumeWriter(&out)
	if err != nil {
		t.Fatal(err)
	}
	err = w.AddVolume(func(to io.Writer) error {
		files := tar.NewWriter(to)
		for _, h := range append([]tar.Header{dir("data"), dir("data/_data")}, entries...) {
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

// archiveOf returns an archive with the volumes in a stream of the node w.
func archiveOf(sent []byte, volumes ...string) ([]byte, error) {
	var m Manifest
	for _, name := range volumes {
		m.Copies = append(m.Copies, Copy{NodeID: "id", Node: "w", Volume: name, As: name + ".w"})
	}
	var out bytes.Buffer
	w, err := NewWriter(&out, m, []byte("store"))
	if err != nil {
		return nil, err
	}
	err = cmp.Or(w.AddCopies(bytes.NewReader(sent), m.Copies), w.Close())
	return out.Bytes(), err
}

func TestCopies(t *testing.T) {
	sent := stream(t, append(slices.Clone(files), file("data/labels.json"), file("data/service"))...)
	archive, err := archiveOf(sent, "data")
	if err != nil {
		t.Fatal(err)
	}
	const want = "store\ndata.w/>\ndata.w/_data/>\ndata.w/_data/a>\ndata.w/_data/hard>data.w/_data/a\ndata.w/_data/soft>a\ndata.w/labels.json>\ndata.w/service>"
	if got, err := read(archive); err != nil || got != want {
		t.Errorf("read = %q, %v", got, err)
	}
	for format, archive := range map[int][]byte{formatOwn: sample(t), formatCopies: archive} {
		if r, err := NewReader(bytes.NewReader(archive)); err != nil || r.Manifest.Format != format {
			t.Errorf("want format %d: %+v, %v", format, r, err)
		}
	}
	for i := range sent {
		if _, err := archiveOf(sent[:i], "data"); err == nil {
			t.Errorf("the first %d of %d bytes count as a volume", i, len(sent))
		}
	}
	if _, err := archiveOf(sent, "data", "logs"); err == nil || !strings.Contains(err.Error(), "not sent volume logs") {
		t.Errorf("without a volume: %v", err)
	}
}

func TestBadStreams(t *testing.T) {
	soft := link(tar.TypeSymlink, "data/_data/soft", "/other/_data")
	for name, entries := range map[string][]tar.Header{
		"another volume":           {dir("other")},
		"the volume again":         {dir("data")},
		"a parent":                 {file("data/../other/_data/a")},
		"dots":                     {dir("data/_data/..")},
		"options":                  {file("data/options.json")},
		"a link for the data":      {link(tar.TypeSymlink, "data/_data", "/")},
		"a link for the labels":    {link(tar.TypeSymlink, "data/labels.json", "/")},
		"a file below a link":      {soft, file("data/_data/soft/a")},
		"a link for a directory":   {dir("data/_data/soft"), soft},
		"a hard link out":          {link(tar.TypeLink, "data/_data/a", "other/_data/a")},
		"a hard link below a link": {soft, link(tar.TypeLink, "data/_data/a", "data/_data/soft/a")},
		"a device":                 {{Name: "data/_data/a", Typeflag: tar.TypeChar}},
		"a long name":              {file("data/_data/" + strings.Repeat("a", maxName+1))},
	} {
		if _, err := archiveOf(stream(t, entries...), "data"); err == nil {
			t.Errorf("a stream with %s is accepted", name)
		}
	}
	check := streamCheck{}
	if err := check.count(tarfile.Dense(&tar.Header{Typeflag: tar.TypeReg, Size: 1<<63 - 1})); err == nil {
		t.Error("a file may have any size")
	}
}

// A stream that a manager accepts never spoils its archive.
func FuzzCopies(f *testing.F) {
	f.Add(stream(f, files...))
	f.Fuzz(func(t *testing.T, sent []byte) {
		if archive, err := archiveOf(sent, "data"); err == nil {
			if _, err := read(archive); err != nil {
				t.Error(err)
			}
		}
	})
}
