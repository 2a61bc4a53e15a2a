package image

import (
	"archive/tar"
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"slices"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/moby/go-archive"
	"golang.org/x/sys/unix"
)

// errDamaged means that a layer on the disk differs from its digest.
var errDamaged = errors.New("load or pull the image again, which repairs it")

// damaged returns an error that names a layer, its damage and the remedy.
func damaged(layer v1.Hash, cause error) error {
	return fmt.Errorf("layer %s is damaged: %w: %w", short(layer), cause, errDamaged)
}

// verifyImage reads all layers of an image, and checks their digests.
func (s *Store) verifyImage(ctx context.Context, img *Image) error {
	for _, l := range img.Layers {
		if err := s.writeBlobTo(contextWriter{ctx, io.Discard}, l.Digest); err != nil {
			return err
		}
	}
	return nil
}

// A contextWriter fails when its context has ended.
type contextWriter struct {
	ctx context.Context
	w   io.Writer
}

func (c contextWriter) Write(b []byte) (int, error) {
	if err := c.ctx.Err(); err != nil {
		return 0, err
	}
	return c.w.Write(b)
}

// writeBlobTo writes a blob. If it is damaged, w does not get its last bytes.
func (s *Store) writeBlobTo(w io.Writer, d v1.Hash) error {
	r, size, err := s.openBlob(d)
	if err != nil {
		return err
	}
	defer r.Close() //nolint:errcheck // it was only read
	if layer, ok := r.(*layerReader); ok {
		return layer.from.writeTo(w, 0)
	}
	if size == 0 && d.Hex != emptyDigest {
		return damaged(d, errChanged)
	}
	if err = copyData(newCheckedWriter(w, d, size, 0), r); errors.Is(err, errChanged) {
		return damaged(d, err)
	}
	return err
}

// emptyDigest is the SHA-256 digest of no bytes.
const emptyDigest = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"

// hasIntact reports whether the store has a blob undamaged. It reads all of it.
func (s *Store) hasIntact(d v1.Hash) bool {
	if s.hasBlob(d) {
		return s.writeBlobTo(io.Discard, d) == nil
	}
	from, err := s.recipeSourceOf(d)
	return err == nil && s.hasLayer(d) && from.isIntact()
}

// hasIntactFiles reports whether a layer is unpacked with a recipe, and undamaged. It reads
// all files.
func (s *Store) hasIntactFiles(k Kind, diff v1.Hash) bool {
	from, err := s.recipeSource(k, diff)
	return err == nil && from.isIntact()
}

// isIntact reports whether all entries exist, and the files have their contents.
func (from recipeSource) isIntact() bool {
	if from.writeTo(io.Discard, 0) != nil {
		return false
	}
	damage, _ := from.findDamage(context.Background()) // without a result the digest decides
	return damage == ""
}

// findDamage describes the first entry of the layer that is missing or has another size, and
// returns "" if there is none. It reads no contents. An error means that it cannot tell.
func (from recipeSource) findDamage(ctx context.Context) (string, error) {
	damage, err := findDamage(from.kind, from.recipe, from.dir)
	if !errors.Is(err, fs.ErrPermission) {
		return damage, err
	}
	wait, err := child{users: from.users, kind: from.kind}.start(ctx, taskFindDamage, from.dir, from.recipe)
	if err != nil {
		return "", err
	}
	return wait()
}

// findDamage is [recipeSource.findDamage] with the permissions of this process.
func findDamage(kind Kind, recipe, dir string) (damage string, err error) {
	records, file, err := openRecipe(recipe)
	if err != nil {
		return "", err
	}
	defer file.Close()
	dirs, err := openDirPath(dir, false)
	if err != nil {
		return "", err
	}
	defer dirs.close()
	for in := tar.NewReader(&headerReader{records: records}); damage == "" && err == nil; {
		var h *tar.Header
		if h, err = in.Next(); err == nil {
			damage, err = entryDamage(dirs, h, kind)
		}
	}
	if errors.Is(err, io.EOF) {
		return "", nil
	}
	return damage, err
}

// entryDamage compares an entry of a layer's archive with its unpacked file.
func entryDamage(dirs *dirPath, h *tar.Header, kind Kind) (damage string, err error) {
	if !prepareEntry(h, kind) || strings.HasPrefix(path.Base(h.Name), archive.WhiteoutPrefix) {
		return "", nil
	}
	var st unix.Stat_t
	dir, base, err := dirs.parent(h.Name)
	if err == nil {
		err = unix.Fstatat(dir, base, &st, unix.AT_SYMLINK_NOFOLLOW)
	}
	switch {
	case errors.Is(err, unix.ENOENT), errors.Is(err, unix.ENOTDIR):
		return fmt.Sprintf("/%s is missing", h.Name), nil
	case err == nil && h.Typeflag == tar.TypeReg && st.Size != h.Size:
		return fmt.Sprintf("/%s has %d bytes instead of %d", h.Name, st.Size, h.Size), nil
	}
	return "", err
}

// A headerReader reads a layer's archive from its recipe alone. The contents of files are
// arbitrary bytes.
type headerReader struct {
	records *bufio.Reader
	left    int64 // bytes of the current record
	inFile  bool
}

func (r *headerReader) Read(b []byte) (n int, err error) {
	for r.left == 0 {
		name, size, err := readRecord(r.records)
		if err != nil {
			return 0, err
		}
		r.left, r.inFile = size, name != ""
	}
	n = int(min(int64(len(b)), r.left))
	if !r.inFile {
		n, err = r.records.Read(b[:n])
	}
	r.left -= int64(n)
	return n, err
}

// isLayerHeld reports whether a container or a running operation uses a layer.
func (s *Store) isLayerHeld(diff string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, u := range s.inUse {
		if slices.ContainsFunc(u.Config.RootFS.DiffIDs, func(d v1.Hash) bool { return d.Hex == diff }) {
			return true
		}
	}
	return false
}
