package image

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"

	v1 "github.com/google/go-containerregistry/pkg/v1"
)

// keepsArchives reports whether the store's directory has to suffice without the unpacked layers: see [OpenCache].
func (s *Store) keepsArchives() bool { return s.unpacked != s.dir }

// earlier returns a view of the layers that 0.10 and earlier unpack inside a cache, and whose blobs they remove. They may
// be copies, so they serve only to write the blobs again, which checks their digests.
func (s *Store) earlier() *Store {
	return &Store{dir: s.dir, unpacked: s.dir, users: s.users, kind: s.kind}
}

// keepArchive writes the missing blob of an unpacked layer, if the store keeps archives.
func (s *Store) keepArchive(d v1.Hash) error {
	if !s.keepsArchives() || s.hasBlob(d) {
		return nil
	}
	in, err := s.newIngest()
	if err != nil {
		return err
	}
	if err := s.writeBlobTo(in.file, d); err != nil { // it checks the digest
		in.abort()
		return err
	}
	return in.install(d)
}

// RecoverCache prepares the directories of [OpenCache] after another program may have copied a part of dir, or an
// earlier version has used it. It removes the images and build steps that are incomplete, so that they are fetched or
// built again, and reports each loss. users may be nil.
func RecoverCache(dir, unpacked string, users Users, report func(loss string)) error {
	s, err := OpenCache(dir, unpacked, Registries{})
	if err != nil {
		return err
	}
	defer s.shared.close()
	s.SetUsers(users)
	done, alone := s.shared.alone()
	if alone {
		defer done()
	}
	if blobs, _ := os.ReadDir(s.path(dirBlobs)); s.lostNames || alone && len(blobs) > 0 && !exists(s.path(fileReferences)) {
		report("the names of its images, because " + fileReferences + " is missing or damaged")
	}
	if err := errors.Join(s.recoverImages(report), s.recoverSteps(report)); err != nil || !alone || !s.keepsArchives() {
		return err
	}
	dropped, err := s.BuildCache().RecoverMounts(s.RemoveTree)
	if dropped > 0 {
		report("cache mounts of an earlier version, which cannot be verified")
	}
	_, sweepErr := s.earlier().sweepLayers(nil)
	return errors.Join(err, sweepErr, s.earlier().removeTemporary())
}

// isLost tells damage from errors that may pass, such as a full disk.
func isLost(err error) bool { return errors.Is(err, errBroken) || errors.Is(err, errDamaged) }

func (s *Store) recoverImages(report func(string)) error {
	refs, err := s.readReferences()
	if err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(refs)) {
		img, err := s.byDigest(refs[name].Manifest)
		for i := 0; err == nil && i < len(img.Layers); i++ {
			err = s.recoverBlob(img.Layers[i].Digest, img.Layers[i].Size)
		}
		if isLost(err) {
			report(fmt.Sprintf("image %s: %v", Familiar(name), err))
			_, err = s.unname(&Image{}, []string{name})
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (s *Store) recoverSteps(report func(string)) error {
	entries, err := s.BuildCache().List()
	for i := 0; err == nil && i < len(entries); i++ {
		e := entries[i]
		layer, noLayer := v1.NewHash("sha256:" + e.Layer)
		if noLayer != nil {
			continue
		}
		if err = s.recoverBlob(layer, e.Size); isLost(err) {
			report(fmt.Sprintf("the build step %q, because its layer is missing or damaged", e.Description))
			_, err = s.BuildCache().Remove(e, s.RemoveTree)
		}
	}
	return err
}

// recoverBlob replaces a missing or truncated blob from the unpacked layer. It does not read a blob of the right size,
// whose digest is checked when it is unpacked.
func (s *Store) recoverBlob(d v1.Hash, size int64) error {
	if info, err := os.Stat(s.blobPath(d)); err == nil && info.Size() != size && !s.hasIntact(d) {
		if err := s.removeBlob(d); err != nil {
			return err
		}
	}
	if !s.hasLayer(d) {
		return damaged(d, errors.New("its archive is missing or truncated"))
	}
	return s.keepArchive(d)
}
