package image

import (
	"bytes"
	"errors"
	"fmt"
	"os"

	v1 "github.com/google/go-containerregistry/pkg/v1"
)

// tarBlock is the size of a header in a tar archive.
const tarBlock = 512

// isTar reports whether a file that begins with head is a tar archive.
func isTar(head []byte) bool {
	return len(head) == tarBlock && bytes.HasPrefix(head[257:], []byte("ustar"))
}

// UnpackEarly makes Pull and Load unpack layers as they arrive, so that the first container
// starts sooner. Call it before them, and only in a program that calls [MaybeUnpack].
func (s *Store) UnpackEarly() { s.early = true }

// errUnpack means that a layer which was not stored as a blob is lost.
var errUnpack = errors.New("unpack the layer")

// A receiver stores a file that arrives, as a blob, unpacked, or both. A tar archive is only
// unpacked. A compressed layer is a blob too, because compressing it again would give
// another digest; if it cannot be unpacked, Unpack tries again and reports the error.
//
// Its user writes to it, and then calls finish and commit, or pause, or abort.
type receiver struct {
	blob  *ingest
	layer *stagedLayer // may be nil
	only  bool         // the data goes only to layer; blob stays empty
	size  int64        // so far
}

func newReceiver(blob *ingest) *receiver { return &receiver{blob: blob, size: blob.size} }

// unpack makes the receiver unpack the data, if it has none yet and a process can be started.
func (r *receiver) unpack(compressed bool, diff v1.Hash) {
	if r.size > 0 {
		return
	}
	task := taskReceive
	if compressed {
		task = taskExtract
	}
	if l, err := r.blob.store.stage(task, diff); err == nil {
		r.layer, r.only = l, !compressed
	}
}

// Write implements io.Writer.
func (r *receiver) Write(b []byte) (n int, err error) {
	if r.layer != nil {
		if n, err = r.layer.Write(b); err != nil && r.only {
			return n, fmt.Errorf("%w: %w", errUnpack, errors.Join(r.layer.finish(), err))
		} else if err != nil {
			r.dropLayer()
		}
	}
	if !r.only {
		n, err = r.blob.Write(b)
	}
	r.size += int64(n)
	return n, err
}

func (r *receiver) dropLayer() {
	if r.layer != nil {
		r.layer.discard()
	}
	r.layer, r.only = nil, false
}

// restart discards the data written so far.
func (r *receiver) restart() error {
	r.dropLayer()
	r.size = 0
	return r.blob.restart()
}

// finish waits until the data is unpacked, and returns its digest. After an error the
// receiver is aborted.
func (r *receiver) finish() (v1.Hash, error) {
	if r.layer == nil {
		return r.blob.digest(), nil
	}
	err := r.layer.finish()
	switch {
	case r.only && err != nil:
		r.abort()
		return v1.Hash{}, fmt.Errorf("%w: %w", errUnpack, err)
	case r.only:
		return r.layer.diff(), nil
	case err != nil || r.layer.Irregular:
		r.dropLayer()
	}
	return r.blob.digest(), nil
}

// commit adds the data to the store, after finish.
func (r *receiver) commit() error {
	defer r.dropLayer()
	if r.only || r.blob.store.hasIntact(r.blob.digest()) {
		r.blob.abort()
	} else if err := r.blob.commit(r.blob.digest()); err != nil {
		return err
	}
	if r.layer == nil {
		return nil
	}
	return r.layer.commit()
}

// pause keeps the data, with which the next download of the blob continues.
func (r *receiver) pause() {
	defer r.dropLayer()
	defer r.blob.pause()
	switch l := r.layer; { // after an error the download begins anew
	case !r.only || l.finish() != nil:
	case l.Irregular:
		_ = os.Rename(l.dir.archive(), r.blob.file.Name()) //nolint:forbidigo // one temporary name for another
	default: // it was interrupted between two entries
		_ = l.source(l.dir.files()).writeTo(r.blob.file, 0)
	}
}

// abort discards the data.
func (r *receiver) abort() {
	r.blob.abort()
	r.dropLayer()
}
