package image

import (
	"archive/tar"
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"golang.org/x/sys/unix"
)

func smallLayer(t *testing.T) []byte {
	return tarOf(t, file{name: "a", text: "right"}, file{name: "link", kind: tar.TypeSymlink, link: "a"}, file{name: ".wh.old"},
		file{name: "closed/", kind: tar.TypeDir, mode: 0o200}, file{name: "closed/inside", text: "inside"})
}

// A testSource stores app:1 with one layer in a store. It returns the image's name.
type testSource func(t *testing.T, s *Store) string

// testSources returns the ways in which a layer can arrive.
func testSources(t *testing.T, layer []byte) map[string]testSource {
	r := newRegistry(t)
	pulled := func(tag string, l v1.Layer) testSource {
		ref := r.push(t, tag, build(t, runtime.GOARCH, l))
		return func(t *testing.T, s *Store) string { return pull(t, s, ref).Names[0] }
	}
	var saved bytes.Buffer
	first := open(t)
	load(t, first, savedArchive(t, layer, layer))
	if err := first.Save(t.Context(), &saved, []string{"app:1"}); err != nil {
		t.Fatal(err)
	}
	return map[string]testSource{
		"load": func(t *testing.T, s *Store) string {
			return load(t, s, savedArchive(t, layer, gzipped(layer))).Names[0]
		},
		"load by digest": func(t *testing.T, s *Store) string { return load(t, s, bytes.NewReader(saved.Bytes())).Names[0] },
		"pull":           pulled("app:1", compressedLayer(t, layer)),
		"pull plain":     pulled("app:2", static.NewLayer(layer, types.OCIUncompressedLayer)),
	}
}

// wantRepaired checks that an image of smallLayer can be saved and run, and that no second copy stays.
func wantRepaired(t *testing.T, s *Store, name string) {
	t.Helper()
	img := must(s.Get(name))
	if b, err := os.ReadFile(filepath.Join(unpack(t, s, img), "link")); err != nil || string(b) != "right" {
		t.Errorf("the file has %q, error %v", b, err)
	}
	if err := errors.Join(s.Save(t.Context(), io.Discard, []string{name}), s.Check(t.Context(), img)); err != nil {
		t.Error(err)
	}
	if left := must(filepath.Glob(s.path(dirLayers, "*.*"))); len(left) > 0 {
		t.Errorf("the repair leaves %q", left)
	}
}

// TestRepair: each way to get an image repairs each kind of damage.
func TestRepair(t *testing.T) {
	t.Parallel()
	layer := smallLayer(t)
	diff := digestOf(layer)
	overwrite := func(path string) error { return os.WriteFile(path, []byte("wrong"), 0o600) }
	damages := map[string]func(*Store, *Image, string) error{
		"changed file": func(_ *Store, _ *Image, dir string) error { return overwrite(filepath.Join(dir, "a")) },
		"missing link": func(_ *Store, _ *Image, dir string) error { return os.Remove(filepath.Join(dir, "link")) },
		"recipe":       func(s *Store, _ *Image, _ string) error { return overwrite(s.recipePath(OneUser, diff)) },
		"configuration": func(s *Store, img *Image, _ string) error {
			return overwrite(s.path(dirBlobs, img.ID[len("sha256:"):]))
		},
		"blob and file": func(s *Store, img *Image, dir string) error {
			return errors.Join(overwrite(s.blobPath(img.Layers[0].Digest)), os.Remove(filepath.Join(dir, "a")))
		},
	}
	for way, get := range testSources(t, layer) {
		t.Run(way, func(t *testing.T) {
			s := openEarly(t)
			s.SetKind(OneUser)
			for what, damage := range damages {
				name := get(t, s)
				img := must(s.Get(name))
				if err := damage(s, img, unpack(t, s, img)); err != nil {
					t.Fatal(err)
				}
				t.Log("damage:", what)
				wantRepaired(t, s, get(t, s))
			}
		})
	}
}

// TestDamageIsNamed: Save writes nothing, and errors name layer and remedy.
func TestDamageIsNamed(t *testing.T) {
	t.Parallel()
	layer := smallLayer(t)
	for want, damage := range map[string]func(string) error{
		"":                            func(path string) error { return os.WriteFile(path, []byte("wrong"), 0o600) },
		"/a has 2 bytes instead of 5": func(path string) error { return os.Truncate(path, 2) },
		"/a is missing":               os.Remove,
	} {
		s := openEarly(t)
		img := load(t, s, savedArchive(t, layer, layer))
		if err := damage(filepath.Join(unpack(t, s, img), "a")); err != nil {
			t.Fatal(err)
		}
		var saved bytes.Buffer
		err := s.Save(t.Context(), &saved, []string{"app:1"})
		if !errors.Is(err, errDamaged) || !strings.Contains(err.Error(), short(digestOf(layer))) || saved.Len() > 0 {
			t.Errorf("%s: Save writes %d bytes, error %v", want, saved.Len(), err)
		}
		if err := s.Check(t.Context(), img); want != "" && (!errors.Is(err, errDamaged) || !strings.Contains(err.Error(), want)) {
			t.Errorf("Check returns %v, want %q", err, want)
		}
	}
}

// TestDamagedBlob: Check repairs files from an intact blob, and Save refuses a damaged one.
func TestDamagedBlob(t *testing.T) {
	t.Parallel()
	s := openEarly(t)
	name := testSources(t, smallLayer(t))["pull"](t, s)
	img := must(s.Get(name))
	if err := errors.Join(os.Remove(filepath.Join(unpack(t, s, img), "a")), s.Check(t.Context(), img)); err != nil {
		t.Fatal(err)
	}
	wantRepaired(t, s, name)
	for _, size := range []int64{10, 0} {
		if err := os.Truncate(s.blobPath(img.Layers[0].Digest), size); err != nil {
			t.Fatal(err)
		}
		if err := s.Save(t.Context(), io.Discard, []string{name}); !errors.Is(err, errDamaged) {
			t.Errorf("a blob of %d bytes: %v", size, err)
		}
	}
}

// TestRepairWhileInUse: a container keeps the directory that it has mounted, until it is removed.
func TestRepairWhileInUse(t *testing.T) {
	t.Parallel()
	s, layer := openEarly(t), smallLayer(t)
	img := load(t, s, savedArchive(t, layer, layer))
	dir, release := unpack(t, s, img), s.Hold(img)
	mounted := must(os.OpenRoot(dir))
	defer mounted.Close()
	if err := mounted.Remove("link"); err != nil {
		t.Fatal(err)
	}
	load(t, s, savedArchive(t, layer, layer))
	must(s.sweep())
	if _, err := mounted.Stat("a"); err != nil {
		t.Errorf("the container has lost its files: %v", err)
	}
	release()
	must(s.sweep())
	wantRepaired(t, s, "app:1")
}

// TestRepairWithoutRecipe: an irregular layer cannot be checked, so it is unpacked again.
func TestRepairWithoutRecipe(t *testing.T) {
	t.Parallel()
	layer := tarOf(t, file{name: "a", text: "first"}, file{name: "a", text: "right"}, file{name: "link", kind: tar.TypeSymlink, link: "a"})
	for way, get := range testSources(t, layer) {
		t.Run(way, func(t *testing.T) {
			s := openEarly(t)
			if err := os.Remove(filepath.Join(unpack(t, s, must(s.Get(get(t, s)))), "a")); err != nil {
				t.Fatal(err)
			}
			wantRepaired(t, s, get(t, s))
		})
	}
}

// TestCopiedStore: Check notices each thing that tar, zip or cp loses, and repairs it without a blob.
func TestCopiedStore(t *testing.T) {
	t.Parallel()
	layer := tarOf(t, file{name: "d/", kind: tar.TypeDir, mode: 0o700}, file{name: "d/", kind: tar.TypeDir, mode: 0o1777}, file{name: "d/.wh..wh..opq"},
		file{name: ".wh.old"}, file{name: "a", text: "a", pax: map[string]string{xattrPrefix + "user.a": "a"}},
		file{name: "b"}, file{name: "hard", kind: tar.TypeLink, link: "b", mode: 0o600}, file{name: "soft", kind: tar.TypeSymlink, link: "b"})
	flatten := func(path string) error { return errors.Join(os.Remove(path), os.WriteFile(path, nil, 0o600)) }
	s := openEarly(t)
	s.SetKind(OneUser)
	img := load(t, s, savedArchive(t, layer, layer))
	dir, from := unpack(t, s, img), must(s.recipeSource(OneUser, digestOf(layer)))
	for want, lose := range map[string]func() error{
		"/d has another mode":              func() error { return os.Chmod(dir+"/d", 0o777) },
		"/d/.wh..wh..opq is missing":       func() error { return unix.Removexattr(dir+"/d", "user.overlay.opaque") },
		"/.wh.old is missing":              func() error { return os.Remove(dir + "/old") },
		"/a has lost the attribute user.a": func() error { return unix.Removexattr(dir+"/a", "user.a") },
		"/a has another modification time": func() error { return os.Chtimes(dir+"/a", time.Time{}, time.Unix(77, 0)) },
		"/soft has another type":           func() error { return flatten(dir + "/soft") },
		"/hard has another type":           func() error { return errors.Join(flatten(dir+"/hard"), os.Chmod(dir+"/b", 0o644)) },
	} {
		if err := lose(); err != nil {
			t.Fatal(err)
		}
		before := must(from.findDamage(t.Context()))
		s.checked.Clear()
		err := s.Check(t.Context(), img)
		if after := must(from.findDamage(t.Context())); before != want || err != nil || after != "" {
			t.Errorf("found %q, want %q; Check returns %v and leaves %q", before, want, err, after)
		}
	}
}
