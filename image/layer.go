package image

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"io"
	"io/fs"
	"os"
	"slices"
	"strconv"

	v1 "github.com/google/go-containerregistry/pkg/v1"
)

func (s *Store) layerPath(k Kind, diff v1.Hash) string  { return s.path(k.folder(), diff.Hex) }
func (s *Store) recipePath(k Kind, diff v1.Hash) string { return s.path(k.recipes(), diff.Hex) }

// hasRecipe reports whether the store can write a layer again from its files of one kind.
func (s *Store) hasRecipe(k Kind, diff v1.Hash) bool {
	return exists(s.recipePath(k, diff)) && exists(s.layerPath(k, diff))
}

// hasLayer reports whether the store can open a blob. Without subordinate IDs it may not be
// able to read the files of other users.
func (s *Store) hasLayer(d v1.Hash) bool {
	return s.hasBlob(d) || slices.ContainsFunc(kinds, func(k Kind) bool {
		return (k != ManyUsers || s.users != nil) && s.hasRecipe(k, d)
	})
}

// openBlob returns a blob and its size. It writes a layer again from the unpacked files if
// the store has only these. The error is errBroken if it has neither.
func (s *Store) openBlob(d v1.Hash) (r io.ReadSeekCloser, size int64, err error) {
	f, err := os.Open(s.blobPath(d)) // first, because a blob is removed after its recipe was added
	if err == nil {
		st, err := f.Stat()
		if err != nil {
			return nil, 0, errors.Join(err, f.Close())
		}
		return f, st.Size(), nil
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return nil, 0, err
	}
	for _, k := range []Kind{OneUser, Copied, ManyUsers} { // the last may need other users
		if !s.hasRecipe(k, d) {
			continue
		}
		from := recipeSource{users: s.users, kind: k, recipe: s.recipePath(k, d), dir: s.layerPath(k, d), diff: d}
		if from.size, err = recipeSize(from.recipe); err != nil {
			return nil, 0, fmt.Errorf("%w: %w", errBroken, err)
		}
		return &layerReader{from: from}, from.size, nil
	}
	return nil, 0, fmt.Errorf("%w: blob %s is missing", errBroken, d)
}

// A recipeSource is an unpacked layer with its recipe.
type recipeSource struct {
	users       Users
	kind        Kind
	recipe, dir string
	diff        v1.Hash
	size        int64
}

// errChanged means that a layer's files do not give its archive.
var errChanged = errors.New("its unpacked files have changed: remove the images that have this layer, and pull or load them again")

// writeTo writes the layer's archive from offset on. At the first file that this process may
// not read, a child process goes on as root of a user namespace.
func (from recipeSource) writeTo(w io.Writer, offset int64) error {
	out := &checkedWriter{w: w, at: offset, size: from.size, want: from.diff.Hex}
	if offset == 0 { // else only the receiver can check the digest
		out.hash = sha256.New()
	}
	err := assemble(out, from.recipe, from.dir, offset)
	if out.err == nil && errors.Is(err, fs.ErrPermission) {
		err = child{users: from.users, kind: from.kind, output: out}.run(context.Background(), taskAssemble, from.dir, from.recipe, strconv.FormatInt(out.at, 10))
	}
	switch {
	case out.err != nil:
		err = out.err
	case err != nil && from.kind == ManyUsers && from.users == nil:
		err = fmt.Errorf("%w: it was unpacked with subordinate IDs, which this user no longer has: pull or load the image again", err)
	case err != nil:
		err = fmt.Errorf("%w: %w", err, errChanged)
	case out.at != from.size:
		err = errChanged
	default:
		return nil
	}
	return fmt.Errorf("layer %s: %w", short(from.diff), err)
}

// A checkedWriter does not pass on the last bytes of an archive with a wrong digest.
type checkedWriter struct {
	w        io.Writer
	at, size int64
	hash     hash.Hash // may be nil
	want     string
	err      error // the first one
}

func (c *checkedWriter) Write(b []byte) (n int, err error) {
	c.at += int64(len(b))
	if c.hash != nil {
		c.hash.Write(b)
	}
	if c.at > c.size || c.at == c.size && c.hash != nil && hex.EncodeToString(c.hash.Sum(nil)) != c.want {
		c.err = errChanged
	}
	if c.err == nil {
		n, c.err = c.w.Write(b)
	}
	return n, c.err
}

// A layerReader reads the archive of a recipeSource. Its goroutine starts with the first
// Read, and ends with Seek or Close.
type layerReader struct {
	from   recipeSource
	offset int64
	pipe   *io.PipeReader
}

// Read implements io.Reader.
func (r *layerReader) Read(b []byte) (int, error) {
	if r.pipe == nil {
		var w *io.PipeWriter
		r.pipe, w = io.Pipe()
		go func(offset int64) { w.CloseWithError(r.from.writeTo(w, offset)) }(min(r.offset, r.from.size))
	}
	n, err := r.pipe.Read(b)
	r.offset += int64(n)
	return n, err
}

// Seek implements io.Seeker.
func (r *layerReader) Seek(offset int64, whence int) (int64, error) {
	switch whence {
	case io.SeekCurrent:
		offset += r.offset
	case io.SeekEnd:
		offset += r.from.size
	}
	if offset < 0 {
		return r.offset, fs.ErrInvalid
	}
	err := r.Close()
	r.offset, r.pipe = offset, nil
	return offset, err
}

// Close implements io.Closer.
func (r *layerReader) Close() error {
	if r.pipe == nil {
		return nil
	}
	return r.pipe.Close()
}
