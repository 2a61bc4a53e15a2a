package image

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/util/randomid"
)

// fileLock is the file whose bytes the processes of a shared store lock.
const fileLock = "lock"

// The locks of a shared store.
const (
	lockUsers  = iota // shared by all processes; exclusive while one removes files
	lockNames         // of fileReferences
	lockLayers        // held while a layer and its recipe get their names
)

// A sharing is a process's part in a shared store. A nil sharing is that of a store with one process.
type sharing struct {
	locks *os.File
	id    string            // tells this process's downloads from those of others
	saved map[string]target // the references at the last save; Store.mu guards it

	removing sync.Mutex // held with the exclusive lockUsers, which does not exclude this process's goroutines
}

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
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("make the image cache: %w", err)
	}
	locks, err := os.OpenFile(filepath.Join(dir, fileLock), os.O_RDWR|os.O_CREATE, 0o600) //nolint:forbidigo // a lock
	if err != nil {
		return nil, fmt.Errorf("open the image cache: %w", err)
	}
	shared := &sharing{locks: locks, id: randomid.New()[:12]}
	if err := shared.lock(unix.F_OFD_SETLKW, lockUsers, unix.F_RDLCK); err != nil {
		return nil, errors.Join(fmt.Errorf("lock the image cache %s: %w", dir, err), locks.Close())
	}
	s, err := openStore(dir, unpacked, registries, shared)
	if err != nil {
		return nil, errors.Join(err, locks.Close())
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	shared.saved = maps.Clone(s.refs)
	return s, nil
}

// lock changes one lock. Unlike flock(2), these keep a shared lock that cannot become exclusive.
func (sh *sharing) lock(command int, which int64, kind int16) error {
	for {
		err := unix.FcntlFlock(sh.locks.Fd(), command, &unix.Flock_t{Type: kind, Start: which, Len: 1})
		if !errors.Is(err, unix.EINTR) {
			return err
		}
	}
}

// exclude takes a lock against other processes. The caller excludes its own goroutines.
func (sh *sharing) exclude(which int64) (unlock func(), err error) {
	if sh == nil {
		return func() {}, nil
	}
	err = sh.lock(unix.F_OFD_SETLKW, which, unix.F_WRLCK)
	return func() { _ = sh.lock(unix.F_OFD_SETLK, which, unix.F_UNLCK) }, err
}

// alone reports whether no other process has the store open. If so, none opens it before done is called.
func (sh *sharing) alone() (done func(), ok bool) {
	if sh == nil {
		return func() {}, true
	}
	sh.removing.Lock()
	if sh.lock(unix.F_OFD_SETLK, lockUsers, unix.F_WRLCK) != nil {
		sh.removing.Unlock()
		return nil, false
	}
	return func() {
		_ = sh.lock(unix.F_OFD_SETLK, lockUsers, unix.F_RDLCK) // a downgrade does not fail
		sh.removing.Unlock()
	}, true
}

// ingestName returns the name of a blob's incomplete download.
func (sh *sharing) ingestName(hex string) string {
	if sh == nil {
		return hex
	}
	return "new." + sh.id + "." + hex // a leftover, if this process is killed
}

// readReferences returns the references on the disk.
func (s *Store) readReferences() (map[string]target, error) {
	refs := make(map[string]target)
	b, err := os.ReadFile(s.path(fileReferences))
	if errors.Is(err, fs.ErrNotExist) {
		return refs, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the names of images: %w", err)
	}
	if err := json.Unmarshal(b, &refs); err != nil {
		return nil, fmt.Errorf("read the names of images: %s: %w", s.path(fileReferences), err)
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
