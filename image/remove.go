package image

import (
	"context"
	"errors"
	"fmt"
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

// Removed describes a removed name or image.
type Removed struct {
	Untagged string // a name
	Deleted  string // the ID of an image that has no names any more
}

// ErrInUse is returned for an image that a container uses.
var ErrInUse = errors.New("image is in use")

// ErrSeveralNames means that an image cannot be removed by its ID because it has names
// in several repositories.
var ErrSeveralNames = errors.New("several names refer to it")

// Remove removes a name, and the image if that was its last name. NAME@DIGEST stands for all
// tags that the image has in this repository. If name is an ID and the image has names in
// several repositories, it is removed only with force.
func (s *Store) Remove(name string, force bool) ([]Removed, error) {
	img, err := s.Get(name)
	if err != nil {
		return nil, err
	}
	if findByName([]*Image{img}, name) == nil {
		return s.removeID(img.ID, name, force)
	}
	n, err := ParseName(name)
	if err != nil {
		return nil, err
	}
	names := img.namesOf(n)
	switch {
	case len(names) == 0:
		return nil, fmt.Errorf("%w: %s", ErrNotFound, name)
	case len(names) < len(img.visibleNames()):
		return s.untag(img, names)
	case !force && s.isHeld(img.Manifest):
		return nil, inUse(name)
	}
	return s.untag(img, img.Names)
}

// visibleNames returns the names of an image without references that only keep it.
func (i *Image) visibleNames() []string {
	return slices.DeleteFunc(slices.Clone(i.Names), isUnnamed)
}

func isUnnamed(name string) bool { return strings.HasPrefix(name, Unnamed+"@") }

// namesOf returns an image's names that n stands for. The last tag of a repository stands
// for the digests in it too.
func (i *Image) namesOf(n Name) (names []string) {
	var digests []string
	otherTags := false
	for _, full := range i.Names {
		own, err := ParseName(full)
		switch {
		case err != nil || own.Repository != n.Repository:
		case own.Tag == "":
			digests = append(digests, full)
		case own.Tag == n.Tag || n.Tag == "":
			names = append(names, full)
		default:
			otherTags = true
		}
	}
	if otherTags {
		return names
	}
	return append(names, digests...)
}

func inUse(name string) error {
	return fmt.Errorf("unable to remove %s: %w by a container: stop the container first, or use --force", name, ErrInUse)
}

// removeID removes an image with all its names. The store may contain the image with
// several manifests, for example after it was loaded and pulled.
func (s *Store) removeID(id, given string, force bool) (removed []Removed, err error) {
	images, err := s.List()
	if err != nil {
		return nil, err
	}
	images = slices.DeleteFunc(images, func(img *Image) bool { return img.ID != id })
	var names []string
	repositories := make(map[string]bool)
	for _, img := range images {
		if !force && s.isHeld(img.Manifest) {
			return nil, inUse(given)
		}
		names = append(names, img.visibleNames()...)
	}
	for _, name := range names {
		if n, err := ParseName(name); err == nil {
			repositories[n.Repository] = true
		}
	}
	if len(repositories) > 1 && !force {
		return nil, fmt.Errorf("unable to delete %s: %w (%s): remove them, or use --force", given, ErrSeveralNames, familiarList(names))
	}
	for i, img := range images {
		more, err := s.untag(img, img.Names)
		if err != nil {
			return removed, err
		}
		if i < len(images)-1 {
			more = slices.DeleteFunc(more, func(r Removed) bool { return r.Deleted != "" })
		}
		removed = append(removed, more...)
	}
	return removed, nil
}

func familiarList(names []string) (out []string) {
	for _, n := range names {
		out = append(out, Familiar(n))
	}
	return out
}

func (s *Store) isHeld(manifest string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.inUse[manifest] != nil
}

// untag removes names of an image, and the image if these are all.
func (s *Store) untag(img *Image, names []string) (removed []Removed, err error) {
	if removed, err = s.unname(img, names); err == nil {
		_, err = s.sweep()
	}
	return removed, err
}

// unname is untag without removing files.
func (s *Store) unname(img *Image, names []string) (removed []Removed, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	before := maps.Clone(s.refs)
	for _, n := range names {
		delete(s.refs, n)
		if !isUnnamed(n) {
			removed = append(removed, Removed{Untagged: Familiar(n)})
		}
	}
	if len(names) == len(img.Names) {
		removed = append(removed, Removed{Deleted: img.ID})
	}
	if err := s.saveReferencesLocked(); err != nil {
		s.refs = before
		return nil, err
	}
	return removed, nil
}

// Prune removes the images that no container uses and for which selected returns true.
// It returns the number of bytes freed.
func (s *Store) Prune(selected func(*Image) bool) (removed []Removed, freed int64, err error) {
	images, err := s.List()
	if err != nil {
		return nil, 0, err
	}
	for _, img := range images {
		if s.isHeld(img.Manifest) || !selected(img) {
			continue
		}
		more, err := s.unname(img, img.Names)
		if err != nil {
			return removed, 0, err
		}
		removed = append(removed, more...)
	}
	freed, err = s.sweep()
	return removed, freed + s.addRecipes(), err
}

// addRecipes removes the blobs of layers that earlier versions have unpacked without a
// recipe, and returns the number of bytes freed. It needs the space of one more layer. A
// blob stays after an error.
func (s *Store) addRecipes() (freed int64) {
	if !s.early || s.keepsArchives() {
		return 0
	}
	s.loading.RLock()
	defer s.loading.RUnlock()
	entries, _ := os.ReadDir(s.path(dirBlobs))
	for _, e := range entries {
		d := v1.Hash{Algorithm: "sha256", Hex: e.Name()}
		info, err := e.Info()
		if err == nil && s.isUnpacked(d) && s.unpackBlob(context.Background(), taskExtract, d, d) == nil && !s.hasBlob(d) {
			freed += info.Size()
		}
	}
	return freed
}

// sweep removes blobs and layers that are not used by any image or running
// operation, and old incomplete downloads.
func (s *Store) sweep() (freed int64, err error) {
	if !s.loading.TryLock() {
		return 0, nil // images that are being loaded have no reference yet; the next sweep removes the rest
	}
	defer s.loading.Unlock()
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
	s.mu.Lock()
	for _, r := range slices.AppendSeq(slices.Collect(maps.Values(others)), maps.Values(s.refs)) {
		images[r.Manifest] = nil
		blobs[strings.TrimPrefix(r.Index, "sha256:")] = true
	}
	for m, u := range s.inUse {
		images[m] = u.Image
	}
	s.mu.Unlock()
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
