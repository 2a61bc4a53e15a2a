package image

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/statedir"
)

const (
	// replacedSuffix ends the name of a layer's earlier directory, which stays as long as
	// containers may have it mounted.
	replacedSuffix = ".replaced"
	// checkInterval is the time for which Check trusts its result for a layer.
	checkInterval = time.Hour
)

// Check returns an error if a file of an image's unpacked layers is missing or has other metadata.
// It repairs such a layer instead if the store has its blob, or the contents of its files. Check reads no contents,
// and looks at each layer once an hour at most. The caller must hold the image.
func (s *Store) Check(ctx context.Context, img *Image) error {
	var group errgroup.Group
	group.SetLimit(runtime.NumCPU())
	for i, l := range img.Layers {
		diff := img.Config.RootFS.DiffIDs[i]
		if last, ok := s.checked.Load(diff.Hex); ok && time.Since(last.(time.Time)) < checkInterval {
			continue
		}
		group.Go(func() error {
			return s.checking.do(ctx, diff.Hex, func(ctx context.Context) error { return s.checkUnpacked(ctx, l.Digest, diff) })
		})
	}
	return group.Wait()
}

// checkUnpacked is Check for one layer. A layer that cannot be checked counts as intact.
func (s *Store) checkUnpacked(ctx context.Context, blob, diff v1.Hash) error {
	kind, _ := s.Kind()
	var damage string
	if s.hasRecipe(kind, diff) {
		from, _ := s.recipeSource(kind, diff) // findDamage reports a damaged recipe
		damage, _ = from.findDamage(ctx)
	}
	if damage != "" {
		if err := s.unpackAgain(ctx, blob, diff); isLost(err) {
			return damaged(diff, errors.New(damage))
		} else if err != nil {
			return fmt.Errorf("%s, and the repair failed: %w", damage, err)
		}
	}
	if ctx.Err() == nil {
		s.checked.Store(diff.Hex, time.Now())
	}
	return ctx.Err()
}

// repairLayer unpacks a layer again from its blob, unless its files are known to be intact.
// Those of a layer without a recipe never are. It does nothing if there is no blob.
func (s *Store) repairLayer(ctx context.Context, blob, diff v1.Hash) error {
	kind, _ := s.Kind()
	if !s.hasBlob(blob) || s.hasIntactFiles(kind, diff) {
		return nil
	}
	return s.unpackAgain(ctx, blob, diff)
}

// repairWithoutRecipes repairs the unpacked layers of an image that have no recipe. Load
// checks the others as they arrive.
func (s *Store) repairWithoutRecipes(ctx context.Context, img *Image) (err error) {
	kind, _ := s.Kind()
	for i, l := range img.Layers {
		if diff := img.Config.RootFS.DiffIDs[i]; s.isUnpacked(diff) && !s.hasRecipe(kind, diff) {
			err = errors.Join(err, s.repairLayer(ctx, l.Digest, diff))
		}
	}
	return err
}

// replaceFiles puts the staged files in place of the layer's directory dir. Running
// containers keep the earlier one.
func (l *stagedLayer) replaceFiles(dir string) error {
	earlier := dir + "." + strconv.FormatInt(time.Now().UnixNano(), 10) + replacedSuffix
	err := atomicfile.Rename(l.dir.files(), earlier)
	if err == nil && unix.Renameat2(unix.AT_FDCWD, earlier, unix.AT_FDCWD, dir, unix.RENAME_EXCHANGE) != nil { //nolint:forbidigo // synced below
		err = l.exchangeInSteps(earlier, dir)
	}
	if err == nil {
		err = atomicfile.Sync(filepath.Dir(dir))
	}
	if l.store.shared == nil && !l.store.isLayerHeld(l.DiffID) { // other processes may have it mounted
		_ = l.store.RemoveTree(earlier) // the next sweep removes the rest
	}
	return err
}

// exchangeInSteps exchanges the names of the new files and the layer's directory, for file systems such as NFS.
func (l *stagedLayer) exchangeInSteps(files, dir string) error {
	spare := l.dir.files()
	if err := atomicfile.Rename(files, spare); err != nil {
		return err
	}
	err := atomicfile.Rename(dir, files)
	if errors.Is(err, unix.EXDEV) { // overlayfs renames no directory of a lower layer
		err = l.store.RemoveTree(dir)
	}
	if err != nil {
		return err
	}
	return atomicfile.Rename(spare, dir)
}

// recoverReferences replaces a damaged file of references. The images lose their names, but stay: containers need them, and
// built images exist nowhere else.
func (s *Store) recoverReferences() (map[string]target, error) {
	unlock, err := s.shared.exclude(lockNames)
	if err != nil {
		return nil, err
	}
	defer unlock()
	if refs, err := s.readReferences(); err == nil { // another process was first
		return refs, nil
	}
	blobs, err := os.ReadDir(s.path(dirBlobs))
	if err != nil {
		return nil, err
	}
	refs := make(map[string]target)
	for _, blob := range blobs {
		if img, err := s.byDigest("sha256:" + blob.Name()); err == nil { // the other blobs are no manifests
			t := target{Manifest: img.Manifest, Since: time.Now().UTC()}
			refs[t.unnamed()] = t
		}
	}
	if err := statedir.SetAside(s.path(fileReferences)); err != nil {
		return nil, err
	}
	s.lostNames = true
	return refs, s.writeReferences(refs)
}
