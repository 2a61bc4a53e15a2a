package image

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"golang.org/x/sync/errgroup"

	"github.com/ovnd/ovnd/internal/disk/statedir"
)

// partialSuffix ends the names of layers that are being unpacked or removed.
const partialSuffix = ".partial"

// Unpack returns the directories of an image's layers, the top one first, for an
// overlay mount in a user namespace (userxattr). It unpacks layers that are new. A
// layer that the image has several times has one directory.
// The directories exist until release is called.
func (s *Store) Unpack(ctx context.Context, img *Image) (dirs []string, release func(), err error) {
	release = s.Hold(img)
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(runtime.NumCPU())
	kind, _ := s.Kind()
	for i, l := range slices.Backward(img.Layers) {
		diff := img.Config.RootFS.DiffIDs[i]
		dir := s.layerPath(kind, diff)
		if slices.Contains(dirs, dir) {
			continue // the same layer above hides this one, and an overlay refuses a directory that it has already
		}
		dirs = append(dirs, dir)
		group.Go(func() error { return s.unpackLayer(ctx, l.Digest, diff) })
	}
	if err := group.Wait(); err != nil {
		release()
		return nil, nil, err
	}
	return dirs, release, nil
}

// isUnpacked reports whether containers can use a layer.
func (s *Store) isUnpacked(diff v1.Hash) bool {
	kind, _ := s.Kind()
	return exists(s.layerPath(kind, diff))
}

// unpackLayer unpacks a layer of the store if that was not done before.
func (s *Store) unpackLayer(ctx context.Context, blob, diff v1.Hash) error {
	return s.unpacking.do(ctx, diff.Hex, func(ctx context.Context) error {
		if s.isUnpacked(diff) {
			return s.restoreOwners(ctx, blob, diff)
		}
		return s.unpackAgain(ctx, blob, diff)
	})
}

// unpackAgain unpacks a layer of the store, also if that was done before.
func (s *Store) unpackAgain(ctx context.Context, blob, diff v1.Hash) error {
	err := s.unpackBlob(ctx, taskExtract, blob, diff)
	if errors.Is(err, errIrregular) {
		err = s.unpackBlob(ctx, taskUnpackAny, blob, diff)
	}
	if err == nil {
		return nil
	}
	if cause := s.writeBlobTo(contextWriter{ctx, io.Discard}, blob); errors.Is(cause, errDamaged) {
		if s.keepsArchives() {
			_ = s.removeBlob(blob) // so that the next run fetches or builds the layer again
		}
		return cause
	}
	return fmt.Errorf("unpack layer %s: %w", short(blob), err)
}

// unpackBlob gives a blob to a child process with a task, and commits the layer.
func (s *Store) unpackBlob(ctx context.Context, task string, blob, diff v1.Hash) error {
	from, _, err := s.openBlob(blob)
	if err != nil {
		return err
	}
	defer from.Close() //nolint:errcheck // it was only read
	l, err := s.stage(task, diff)
	if err != nil {
		return err
	}
	defer l.discard()
	defer context.AfterFunc(ctx, l.kill)()
	err = copyData(l, from)
	if errors.Is(err, syscall.EPIPE) { // the process has ended, and finish tells why
		err = nil
	}
	switch err = cmp.Or(err, l.finish()); {
	case err != nil:
		return err
	case l.Irregular:
		return errIrregular
	case l.diff() != diff:
		return fmt.Errorf("it has diff ID %s, but the image's configuration says %s", l.DiffID, diff.Hex)
	}
	return l.commit()
}

// copyData is like io.Copy, with a larger buffer.
func copyData(w io.Writer, r io.Reader) error {
	_, err := io.CopyBuffer(struct{ io.Writer }{w}, struct{ io.Reader }{r}, make([]byte, copyBuffer))
	return err
}

// RemoveLeftovers removes the temporary files of a process that was killed. Incomplete
// downloads stay, because the next pull continues them. Call it before other operations,
// and after [Store.SetUsers]: the files may belong to subordinate IDs. The store works
// after an error too. A shared store also loses the files of images that have no name any more.
func (s *Store) RemoveLeftovers() error {
	err := s.removeTemporary()
	if s.shared != nil && err == nil {
		_, err = s.sweep()
	}
	return err
}

func (s *Store) removeTemporary() (err error) {
	done, alone := s.shared.alone()
	if !alone {
		return nil // they may be in use
	}
	defer done()
	patterns := make([]string, len(kinds))
	for i, k := range kinds {
		patterns[i] = filepath.Join(k.dirPath(), "*"+partialSuffix)
	}
	for _, pattern := range slices.Concat(patterns, []string{tryPrefix + "*", fileReferences + ".*", filepath.Join(dirIngest, newIngestPattern)}) {
		root := strings.TrimSuffix(s.path(pattern), pattern)
		names, _ := fs.Glob(os.DirFS(cmp.Or(root, ".")), pattern) // the pattern is valid
		for _, name := range names {
			if s.owns(s.path(name)) && name != fileReferences+statedir.DamagedSuffix {
				err = errors.Join(err, s.RemoveTree(s.path(name)))
			}
		}
	}
	return err
}

// eachLayer calls f for all unpacked layers, of each kind.
func (s *Store) eachLayer(f func(k Kind, dir string) error) (err error) {
	for _, k := range kinds {
		entries, rerr := os.ReadDir(s.path(k.dirPath()))
		if rerr != nil && !errors.Is(rerr, fs.ErrNotExist) {
			err = errors.Join(err, rerr)
		}
		for _, e := range entries {
			if dir := s.path(k.dirPath(), e.Name()); s.owns(dir) {
				err = errors.Join(err, f(k, dir))
			}
		}
	}
	return err
}

// RemoveTree removes a directory with all that is in it: see [RemoveTreeOf].
func (s *Store) RemoveTree(dir string) error { return RemoveTreeOf(s.users, dir) }

// RemoveTreeOf is [RemoveTree] for a directory that may have files of users, nil for none.
func RemoveTreeOf(users Users, dir string) error {
	err := RemoveTree(dir)
	if err == nil || users == nil || !errors.Is(err, fs.ErrPermission) {
		return err
	}
	err = child{users: users, kind: ManyUsers}.run(context.Background(), taskRemove, dir)
	return err
}

// RemoveTree removes a directory with all that is in it, also where images or their
// programs have made directories that their owner may not write to.
func RemoveTree(dir string) error {
	_ = filepath.WalkDir(dir, func(path string, e fs.DirEntry, _ error) error {
		if e != nil && e.IsDir() {
			_ = os.Chmod(path, 0o700) // before the directory is read
		}
		return nil
	})
	return os.RemoveAll(dir)
}
