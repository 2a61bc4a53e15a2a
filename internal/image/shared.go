package image

import (
	"fmt"
	"maps"
	"runtime"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/internal/disk/jsonfile"
)

// OpenShared is like [Open] for a cache that several processes use at the same time.
//
// Each process has the names that the store had when it was opened, with its own changes: what others
// load, tag or remove meanwhile does not affect it. Later processes get the changes of all. Files are removed
// only while one process has the store open. Images without a name last no longer than their process.
func OpenShared(dir string, registries Registries) (*Store, error) {
	return OpenCache(dir, dir, registries)
}

// OpenCache is like [OpenShared] for a cache that other programs copy and delete. dir has only plain files, among them
// the archive of each layer. Unpacked layers, which no archiver keeps intact, go to another directory of the same
// file system.
func OpenCache(dir, unpacked string, registries Registries) (*Store, error) {
	shared, err := openSharing(dir, unpacked)
	if err != nil {
		return nil, err
	}
	s, err := openStore(dir, unpacked, registries, shared)
	if err != nil {
		shared.close()
		return nil, err
	}
	runtime.AddCleanup(s, (*sharing).close, shared) // a Store has no Close
	s.mu.Lock()
	defer s.mu.Unlock()
	shared.saved = maps.Clone(s.refs)
	return s, nil
}

// readReferences returns the references on the disk.
func (s *Store) readReferences() (map[string]target, error) {
	refs := make(map[string]target)
	if err := jsonfile.Load(s.path(fileReferences), &refs); err != nil {
		return nil, fmt.Errorf("read the names of images: %w", err)
	}
	return refs, nil
}

// mergeReferencesLocked applies this process's changes to the references on the disk.
func (s *Store) mergeReferencesLocked() error {
	unlock, err := s.shared.exclude(lockNames)
	if err != nil {
		return fmt.Errorf("lock the names of images: %w", err)
	}
	defer unlock()
	all, err := s.readReferences()
	if err != nil {
		return err
	}
	for name, old := range s.shared.saved {
		if _, stays := s.refs[name]; !stays && all[name].same(old) {
			delete(all, name)
		}
	}
	for name, r := range s.refs {
		// A digest as a further name would keep the image after its tag has moved on.
		isRedundant := strings.Contains(name, "@") && slices.ContainsFunc(slices.Collect(maps.Values(all)), r.same)
		if !s.shared.saved[name].same(r) && !isUnnamed(name) && !isRedundant {
			all[name] = r
		}
	}
	if err := s.writeReferences(all); err != nil {
		return err
	}
	s.shared.saved = maps.Clone(s.refs)
	return nil
}

// othersReferences returns the references that other processes may have saved.
func (s *Store) othersReferences() (map[string]target, error) {
	if s.shared == nil {
		return nil, nil
	}
	return s.readReferences()
}
