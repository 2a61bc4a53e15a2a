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

func (s *Store) layerPath(k Kind, diff v1.Hash) string  { return s.path(k.dirPath(), diff.Hex) }
func (s *Store) recipePath(k Kind, diff v1.Hash) string { return s.path(k.recipes(), diff.Hex) }

// hasRecipe reports whether the store can write a layer again from its files of one kind.
func (s *Store) hasRecipe(k Kind, diff v1.Hash) bool {
	return exists(s.recipePath(k, diff)) && exists(s.layerPath(k, diff))
}

// hasLayer reports whether the store can open a blob. Without subordinate IDs it may not be
// able to read the files of other users.
func (s *Store) hasLayer(d v1.Hash) bool {
	return s.hasBlob(d) || slices.ContainsFunc(kinds, func(k Kind) bool {
		usable := k != ManyUsers || s.users != nil
		return usable && (s.hasRecipe(k, d) || s.earlier().hasRecipe(k, d))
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
	from, err := s.recipeSourceOf(d)
	if err != nil {
		return nil, 0, err
	}
	return &layerReader{from: from}, from.size, nil
}

// recipeSourceOf returns a layer's unpacked files of any kind. The error is errBroken if there
// are none with a recipe.
func (s *Store) recipeSourceOf(diff v1.Hash) (recipeSource, error) {
	have := slices.DeleteFunc([]Kind{OneUser, Copied, ManyUsers}, func(k Kind) bool { return !s.hasRecipe(k, diff) }) // the last may need other users
	if len(have) == 0 && s.keepsArchives() {
		return s.earlier().recipeSourceOf(diff)
	}
	if len(have) == 0 {
		return recipeSource{}, fmt.Errorf("%w: blob %s is missing", errBroken, diff)
	}
	if len(have) > 1 {
		if current, _ := s.Kind(); slices.Contains(have, current) { // only these files get repaired
			return s.recipeSource(current, diff)
		}
	}
	return s.recipeSource(have[0], diff)
}

// recipeSource returns a layer's unpacked files of one kind.
func (s *Store) recipeSource(k Kind, diff v1.Hash) (from recipeSource, err error) {
	from = recipeSource{users: s.users, kind: k, recipe: s.recipePath(k, diff), dir: s.layerPath(k, diff), diff: diff}
	if from.size, err = recipeSize(from.recipe); err != nil {
		return from, damaged(diff, err)
	}
	return from, nil
}

// A recipeSource is an unpacked layer with its recipe.
type recipeSource struct {
	users       Users
	kind        Kind
	recipe, dir string
	diff        v1.Hash
	size        int64
}

// errChanged means that a layer's bytes do not have its digest.
var errChanged = errors.New("its contents have changed on the disk")

// writeTo writes the layer's archive from offset on. At the first file that this process may
// not read, a child process goes on as root of a user namespace.
func (from recipeSource) writeTo(w io.Writer, offset int64) error {
	out := newCheckedWriter(w, from.diff, from.size, offset)
	err := assemble(out, from.recipe, from.dir, offset)
	if out.err == nil && errors.Is(err, fs.ErrPermission) {
		err = child{users: from.users, kind: from.kind, output: out}.run(context.Background(), taskAssemble, from.dir, from.recipe, strconv.FormatInt(out.at, 10))
	}
	switch {
	case errors.Is(out.err, errChanged):
		return damaged(from.diff, out.err)
	case out.err != nil:
		return fmt.Errorf("layer %s: %w", short(from.diff), out.err)
	case err != nil && from.kind == ManyUsers && from.users == nil:
		return fmt.Errorf("layer %s: %w: it was unpacked with subordinate IDs, which this user no longer has: pull or load the image again", short(from.diff), err)
	case err != nil:
		return damaged(from.diff, err)
	case out.at != from.size:
		return damaged(from.diff, errChanged)
	}
	return nil
}

// A checkedWriter does not pass on the last bytes of an archive with a wrong digest.
type checkedWriter struct {
	w        io.Writer
	at, size int64
	hash     hash.Hash // may be nil
	want     string
	err      error // the first one
}

// newCheckedWriter returns a writer for the bytes of a blob from offset on.
func newCheckedWriter(w io.Writer, d v1.Hash, size, offset int64) *checkedWriter {
	c := &checkedWriter{w: w, at: offset, size: size, want: d.Hex}
	if offset == 0 { // else only the receiver can check the digest
		c.hash = sha256.New()
	}
	return c
}

func (c *checkedWriter) Write(b []byte) (n int, err error) {
	c.at += int64(len(b))
	if c.hash != nil {
		c.hash.Write(b)
	}
	wrongHash := c.at == c.size && c.hash != nil && hex.EncodeToString(c.hash.Sum(nil)) != c.want
	if c.at > c.size || wrongHash {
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
