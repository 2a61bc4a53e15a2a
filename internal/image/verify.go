package image

import (
	"archive/tar"
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math"
	"os"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/moby/go-archive"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/image/owners"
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

// findDamage describes an entry of the layer that is missing or has other metadata, and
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
		return err.Error(), nil
	}
	defer file.Close()
	dirs, err := openDirPath(dir, false)
	if err != nil {
		return "", err
	}
	defer dirs.close()
	found := make(map[string]string) // by name: of two entries for a directory, the later one counts
	for in := tar.NewReader(&headerReader{records: records}); err == nil; {
		var h *tar.Header
		if h, err = in.Next(); err == nil && prepareEntry(h, kind) {
			delete(found, h.Name)
			if damage, err = entryDamage(dirs, h, kind); damage != "" {
				found[h.Name] = "/" + h.Name + " " + damage
			}
		}
	}
	switch {
	case errors.Is(err, io.ErrUnexpectedEOF):
		return "its recipe is truncated", nil
	case !errors.Is(err, io.EOF):
		return "", err
	case len(found) == 0:
		return "", nil
	}
	// Any entry would do. The least one gives the same message at each check.
	return slices.Min(slices.Collect(maps.Values(found))), nil
}

// entryDamage compares an entry of a layer's archive with its unpacked file.
func entryDamage(dirs *dirPath, h *tar.Header, kind Kind) (damage string, err error) {
	var st unix.Stat_t
	dir, base, err := dirs.parent(h.Name)
	deleted, isWhiteout := strings.CutPrefix(base, archive.WhiteoutPrefix)
	switch {
	case err != nil:
	case kind != Copied && base == archive.WhiteoutOpaqueDir:
		_, err = unix.Getxattr(inode.Path(dir), "user.overlay.opaque", nil)
	case kind != Copied && isWhiteout:
		if err = unix.Fstatat(dir, deleted, &st, unix.AT_SYMLINK_NOFOLLOW); err == nil && st.Mode&unix.S_IFMT != unix.S_IFCHR {
			damage = "has another type"
		}
	default:
		if err = unix.Fstatat(dir, base, &st, unix.AT_SYMLINK_NOFOLLOW); err == nil {
			damage = cmp.Or(statDamage(&st, h), attributeDamage(dir, base, h))
		}
	}
	if !errors.Is(err, unix.ENOENT) && !errors.Is(err, unix.ENOTDIR) && !errors.Is(err, unix.ENODATA) {
		return damage, err
	}
	escaped := *h
	if escaped.Name = escapeWhiteouts(h.Name); kind == Copied && escaped.Name != h.Name {
		return entryDamage(dirs, &escaped, kind)
	}
	return "is missing", nil
}

var (
	fileTypes      = map[byte]uint32{tar.TypeReg: unix.S_IFREG, tar.TypeDir: unix.S_IFDIR, tar.TypeSymlink: unix.S_IFLNK, tar.TypeFifo: unix.S_IFIFO}
	ownUID, ownGID = sync.OnceValue(os.Geteuid), sync.OnceValue(os.Getegid)
)

// statDamage finds the changes that a copy by tar, zip or cp makes to a file.
func statDamage(st *unix.Stat_t, h *tar.Header) string {
	modeChanges := (int64(st.Mode) ^ h.Mode) & 0o7777
	if h.Gid == 0 && int(st.Gid) != ownGID() {
		modeChanges &^= unix.S_ISGID // Linux clears it in a group that the file has inherited
	}
	isFile, modified := h.Typeflag == tar.TypeReg, h.ModTime.Unix()
	switch {
	case h.Typeflag == tar.TypeLink && st.Nlink == 1, h.Typeflag != tar.TypeLink && st.Mode&unix.S_IFMT != fileTypes[h.Typeflag]:
		return "has another type"
	case isFile && st.Size != h.Size:
		return fmt.Sprintf("has %d bytes instead of %d", st.Size, h.Size)
	case isFile && st.Nlink > 1, st.Mode&unix.S_IFMT == unix.S_IFLNK: // the entry of the hard link has set the rest
	case modeChanges != 0:
		return "has another mode"
	case h.Uid != 0 && int(st.Uid) == ownUID(), h.Gid != 0 && int(st.Gid) == ownGID():
		return "has lost its owner"
	// A file system may clamp a time that does not fit into 32 bits, and that is no damage.
	case isFile && modified >= 0 && modified < math.MaxInt32 && time.Unix(st.Mtim.Unix()).Unix() != modified:
		return "has another modification time"
	}
	return ""
}

// attributeDamage finds a lost capability or user attribute. [Store.restoreOwners] repairs the attributes that record owners.
func attributeDamage(dir int, base string, h *tar.Header) string {
	for key := range h.PAXRecords {
		name := strings.TrimPrefix(key, xattrPrefix)
		if h.Typeflag != tar.TypeReg || name == owners.Attribute || name != inode.Capabilities && !strings.HasPrefix(name, "user.") {
			continue
		}
		if _, err := unix.Lgetxattr(path.Join(inode.Path(dir), base), name, nil); errors.Is(err, unix.ENODATA) {
			return "has lost the attribute " + name
		}
	}
	return ""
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
