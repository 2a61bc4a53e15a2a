package image

import (
	"errors"
	"path/filepath"
	"sync"
	"testing"
)

// openCache opens a shared store. Its locks belong to the open file, so it stands for a process.
func openCache(t *testing.T, dir string) *Store {
	t.Helper()
	t.Cleanup(func() { _ = RemoveTree(dir) })
	s := must(OpenShared(dir, Registries{Transport: thisMachine()}))
	t.Cleanup(func() { s.shared.locks.Close() })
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
		s.shared.locks.Close()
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
