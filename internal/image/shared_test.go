package image

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// openCache opens a shared store. Its locks belong to the open file, so it stands for a process.
func openCache(t *testing.T, dir string) *Store {
	t.Helper()
	t.Cleanup(func() { _ = RemoveTree(dir) })
	s := must(OpenShared(dir, Registries{Transport: thisMachine()}))
	t.Cleanup(func() { s.shared.close() })
	s.UnpackEarly()
	if err := s.RemoveLeftovers(); err != nil {
		t.Fatal(err)
	}
	return s
}

// Two jobs load different images under one name. Each keeps its own, and the older one goes when both have ended.
func TestSharedStoreKeepsNamesApart(t *testing.T) {
	dir := t.TempDir()
	a, b := openCache(t, dir), openCache(t, dir)
	older, newer := tarOf(t, file{name: "a", text: "a"}), tarOf(t, file{name: "b", text: "b"})
	first := load(t, a, savedArchive(t, older, older))
	second := load(t, b, savedArchive(t, newer, newer))
	if err := a.Tag("app:1", "other:1"); err != nil {
		t.Fatal(err)
	}
	later := openCache(t, dir)
	for s, want := range map[*Store]*Image{a: first, b: second, later: second} {
		if got := must(s.Get("app:1")); got.ID != want.ID {
			t.Errorf("app:1 is %s, want %s", got.ID, want.ID)
		}
	}
	must(later.Remove("other:1", false))
	files := unpack(t, a, first)
	wantSaved(t, a, "app:1", older)

	for _, s := range []*Store{a, b, later} {
		s.shared.close()
	}
	last := openCache(t, dir)
	wantSaved(t, last, "app:1", newer)
	if _, err := last.Get("other:1"); !errors.Is(err, ErrNotFound) || exists(files) {
		t.Errorf("the image without a name is left: %v, files %v", err, exists(files))
	}
}

func TestSharedStoreLoadsInParallel(t *testing.T) {
	dir, layer := t.TempDir(), sampleLayer(t)
	var loading sync.WaitGroup
	for range 4 {
		s := openCache(t, dir) // while the others load
		loading.Go(func() {
			if _, err := s.Load(t.Context(), savedArchive(t, layer, layer)); err != nil {
				t.Error(err)
			}
		})
	}
	loading.Wait()
	wantOnce(t, openCache(t, dir), "app:1", layer)
	if layers := must(filepath.Glob(filepath.Join(dir, "layers*", "*"))); len(layers) != 1 {
		t.Errorf("layers %q, want one", layers)
	}
}

// TestCacheNeedsNoUnpackedLayers: however an image has arrived, the cache's own directory has all of it, or names the loss.
func TestCacheNeedsNoUnpackedLayers(t *testing.T) {
	t.Parallel()
	for way, get := range testSources(t, smallLayer(t)) {
		t.Run(way, func(t *testing.T) {
			dir, losses := t.TempDir(), ""
			restore := func() *Store {
				unpacked := t.TempDir()
				if err := RecoverCache(dir, unpacked, nil, func(loss string) { losses += loss }); err != nil {
					t.Fatal(err)
				}
				s := must(OpenCache(dir, unpacked, Registries{Transport: thisMachine()}))
				t.Cleanup(func() { s.shared.close(); _ = RemoveTree(unpacked) })
				s.UnpackEarly()
				return s
			}
			name := get(t, restore())
			s := restore()
			wantRepaired(t, s, name)
			if err := os.Truncate(s.blobPath(must(s.Get(name)).Layers[0].Digest), 9); err != nil || losses != "" {
				t.Fatal(err, losses)
			}
			s = restore()
			if _, err := s.Get(name); !errors.Is(err, ErrNotFound) || !strings.Contains(losses, "truncated") {
				t.Errorf("Get returns %v after the losses %q", err, losses)
			}
			wantRepaired(t, s, get(t, s))
		})
	}
}

// TestRestoreKeepsFilesInUse replaces the lock file under a store whose image has lost its name, as a restore does.
// The first store does not get to lock the new file, so only its marks protect it.
func TestRestoreKeepsFilesInUse(t *testing.T) {
	t.Parallel()
	replace := func(dir string) error {
		return errors.Join(os.Remove(filepath.Join(dir, fileLock)), os.Remove(filepath.Join(dir, fileReferences)))
	}
	for name, c := range map[string]struct {
		restore       func(dir string) error
		first, second string // the directories of their layers
	}{
		"over the cache":      {replace, "unpacked", "unpacked"},
		"after its deletion":  {os.RemoveAll, "unpacked", "unpacked"},
		"with layers inside":  {replace, "cache", "cache"},
		"in other containers": {replace, "one", "other"},
	} {
		t.Run(name, func(t *testing.T) {
			root, layer := t.TempDir(), smallLayer(t)
			t.Cleanup(func() { _ = RemoveTree(root) })
			open := func(unpacked string) *Store {
				s := must(OpenCache(filepath.Join(root, "cache"), filepath.Join(root, unpacked), Registries{}))
				t.Cleanup(s.shared.close)
				return s
			}
			first := open(c.first)
			first.shared.stopFollowing()
			img := load(t, first, savedArchive(t, layer, layer))
			used := unpack(t, first, img)
			if c.first != c.second {
				used = first.blobPath(img.Layers[0].Digest)
			}
			if err := c.restore(first.dir); err != nil {
				t.Fatal(err)
			}
			second := open(c.second)
			if err := second.RemoveLeftovers(); err != nil || !exists(used) {
				t.Fatalf("%s is gone while it is in use: %v", used, err)
			}
			first.shared.close()
			eventually.NoError(t, "the last user removes it", func() error { // a child of another test may have the locks until its exec
				if err := second.RemoveLeftovers(); err != nil || !exists(used) {
					return err
				}
				return errors.New("it is left")
			})
		})
	}
}
