package image

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"
)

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
	defer s.beginAdding()()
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
