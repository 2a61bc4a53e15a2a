package image

import (
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/reserve"
)

// ingestLife is how long an incomplete download is kept.
const ingestLife = 24 * time.Hour

// beginAdding puts off sweeps until end is called, for an operation whose blobs and layers have no reference yet. The
// last such operation to end runs the sweep that was put off.
func (s *Store) beginAdding() (end func()) {
	s.loading.RLock()
	return func() {
		s.loading.RUnlock()
		if s.sweepDue.Load() {
			_, _ = s.sweep() // Leftovers counts what stays
		}
	}
}

// Leftovers returns the size in bytes of the blobs and layers that belong to no image and no build step, counted as Prune
// counts them. They come from failed or running operations, and from removed images that wait for a sweep.
func (s *Store) Leftovers() (size int64, err error) {
	blobs, layers, err := s.reachable()
	if err != nil {
		return 0, err
	}
	entries, err := os.ReadDir(s.path(dirBlobs))
	for _, e := range entries {
		if info, err := e.Info(); err == nil && !blobs[e.Name()] {
			size += info.Size()
		}
	}
	return size, errors.Join(err, s.eachLayer(func(k Kind, dir string) error {
		if diff := filepath.Base(dir); !layers[diff] {
			unpacked, _ := recipeSize(s.path(k.recipes(), diff)) // there may be none
			size += unpacked
		}
		return nil
	}))
}

// sweep removes blobs and layers that are not used by any image or running
// operation, and old incomplete downloads.
func (s *Store) sweep() (freed int64, err error) {
	s.sweeping.Lock()
	defer s.sweeping.Unlock()
	s.sweepDue.Store(true) // before the attempt, so that an operation that is just ending sees it
	if !s.loading.TryLock() {
		return 0, nil // see beginAdding
	}
	defer s.loading.Unlock()
	s.sweepDue.Store(false)
	done, alone := s.shared.alone()
	if !alone {
		return 0, nil // the next process that is alone removes them
	}
	defer done()
	blobs, layers, err := s.reachable()
	if err != nil {
		return 0, err
	}
	freed, err = s.sweepDir(dirBlobs, func(e fs.DirEntry) bool { return !blobs[e.Name()] })
	unpacked, lerr := s.sweepLayers(layers)
	more, ierr := s.sweepDir(dirIngest, func(e fs.DirEntry) bool {
		info, err := e.Info()
		return err == nil && time.Since(info.ModTime()) > ingestLife
	})
	reserve.Fill(s.dir)
	return freed + unpacked + more, errors.Join(err, lerr, ierr)
}

// sweepLayers removes unpacked layers and their recipes, except those with a used diff ID.
// A layer counts as freed with the size of its archive.
func (s *Store) sweepLayers(used map[string]bool) (freed int64, err error) {
	err = s.eachLayer(func(k Kind, dir string) error {
		diff, _, partial := strings.Cut(filepath.Base(dir), ".")
		obsolete := strings.HasSuffix(dir, replacedSuffix) && !s.isLayerHeld(diff)
		if used[diff] && !obsolete { // it may be unpacked now
			return nil
		}
		if partial {
			_ = s.RemoveTree(dir) // a leftover does not fail the removal of another image
			return nil
		}
		size, _ := recipeSize(s.path(k.recipes(), diff)) // there may be none
		freed += size
		s.checked.Delete(diff)
		return atomicfile.RemoveDir(dir, dir+partialSuffix, s.RemoveTree)
	})
	for _, k := range kinds {
		_, rerr := s.sweepDir(k.recipes(), func(e fs.DirEntry) bool { return !used[e.Name()] })
		err = errors.Join(err, rerr)
	}
	return freed, err
}

func (s *Store) sweepDir(dir string, unused func(fs.DirEntry) bool) (freed int64, err error) {
	entries, err := os.ReadDir(s.path(dir))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return 0, err
	}
	err = nil
	for _, e := range entries {
		if !unused(e) || !s.owns(s.path(dir, e.Name())) {
			continue
		}
		if info, ierr := e.Info(); ierr == nil && !e.IsDir() {
			freed += info.Size()
		}
		err = errors.Join(err, os.Remove(s.path(dir, e.Name())))
	}
	return freed, err
}

// reachable returns the blobs (by digest) and layers (by diff ID) that are used by
// images, the build cache and running operations.
func (s *Store) reachable() (blobs, layers map[string]bool, err error) {
	blobs, layers = make(map[string]bool), make(map[string]bool)
	images := make(map[string]*Image) // by the manifest's digest; nil: not read yet
	others, err := s.othersReferences()
	if err != nil {
		return nil, nil, err
	}
	cached, err := s.BuildCache().List()
	if err != nil {
		return nil, nil, err
	}
	for _, e := range cached {
		blobs[e.Layer], layers[e.Layer] = true, true
	}
	delete(layers, "") // which begins the name of a layer that is being received
	var indexes []v1.Hash
	s.mu.Lock()
	for _, r := range slices.AppendSeq(slices.Collect(maps.Values(others)), maps.Values(s.refs)) {
		images[r.Manifest] = nil
		if index, err := v1.NewHash(r.Index); err == nil {
			indexes = append(indexes, index)
		}
	}
	for m, u := range s.inUse {
		images[m] = u.Image
	}
	s.mu.Unlock()
	for _, index := range indexes {
		s.markIndexes(index, blobs)
	}
	for m, img := range images {
		if img == nil {
			if img, err = s.byDigest(m); errors.Is(err, errBroken) {
				continue
			} else if err != nil {
				return nil, nil, err // it may be readable later
			}
		}
		blobs[strings.TrimPrefix(m, "sha256:")] = true
		blobs[strings.TrimPrefix(img.ID, "sha256:")] = true
		for i, l := range img.Layers {
			blobs[l.Digest.Hex], layers[l.Digest.Hex] = true, true
			layers[img.Config.RootFS.DiffIDs[i].Hex] = true
		}
	}
	return blobs, layers, nil
}
