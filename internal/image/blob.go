package image

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"io"
	"os"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
)

func (s *Store) hasBlob(d v1.Hash) bool { return exists(s.blobPath(d)) }

// An ingest is a blob that is being written to the store.
type ingest struct {
	store *Store
	file  *os.File
	hash  hash.Hash
	size  int64
}

// newIngestPattern matches the names of blobs with an unknown digest.
const newIngestPattern = "new.*"

// newIngest starts a blob with an unknown digest.
func (s *Store) newIngest() (*ingest, error) {
	f, err := os.CreateTemp(s.path(dirIngest), newIngestPattern) //nolint:forbidigo // commit syncs it
	if err != nil {
		return nil, err
	}
	return &ingest{store: s, file: f, hash: sha256.New()}, nil
}

// resumeIngest starts the download of a blob, or continues one that was
// interrupted.
func (s *Store) resumeIngest(d v1.Hash) (*ingest, error) {
	f, err := os.OpenFile(s.path(dirIngest, s.shared.ingestName(d.Hex)), os.O_RDWR|os.O_CREATE, 0o600) //nolint:forbidigo // commit checks and syncs it
	if err != nil {
		return nil, err
	}
	in := &ingest{store: s, file: f, hash: sha256.New()}
	if in.size, err = io.Copy(in.hash, f); err != nil {
		f.Close()
		return nil, err
	}
	return in, nil
}

// Write appends to the blob.
func (in *ingest) Write(b []byte) (int, error) {
	n, err := in.file.Write(b)
	in.hash.Write(b[:n])
	in.size += int64(n)
	return n, err
}

// restart discards the data written so far.
func (in *ingest) restart() error {
	in.hash.Reset()
	in.size = 0
	_, err := in.file.Seek(0, io.SeekStart)
	return errors.Join(err, in.file.Truncate(0))
}

func (in *ingest) digest() v1.Hash {
	return v1.Hash{Algorithm: "sha256", Hex: hex.EncodeToString(in.hash.Sum(nil))}
}

// pause closes the file. The next download of the blob continues with it.
func (in *ingest) pause() { in.file.Close() }

// abort discards the blob.
func (in *ingest) abort() {
	in.file.Close()
	os.Remove(in.file.Name())
}

// commit checks that the blob has the digest want, and adds it to the store.
func (in *ingest) commit(want v1.Hash) error {
	got := in.digest()
	if got != want {
		in.abort()
		return wrongDigest(got, want)
	}
	return in.install(got)
}

// install adds the blob to the store, after the caller has checked its digest.
func (in *ingest) install(got v1.Hash) error {
	if err := in.file.Close(); err != nil {
		os.Remove(in.file.Name())
		return fmt.Errorf("store blob %s: %w", got, err)
	}
	if err := atomicfile.Commit(in.file.Name(), in.store.blobPath(got)); err != nil {
		os.Remove(in.file.Name())
		return err
	}
	return nil
}

var errWrongDigest = errors.New("the source or the connection changed it")

func wrongDigest(got, want v1.Hash) error {
	return fmt.Errorf("content has digest %s, but %s was expected: %w", got, want, errWrongDigest)
}

// writeBlob stores a small blob, or repairs it.
func (s *Store) writeBlob(b []byte, want v1.Hash) error {
	if _, err := s.readBlob(want); err == nil {
		return nil
	}
	in, err := s.newIngest()
	if err != nil {
		return err
	}
	if _, err := io.Copy(in, bytes.NewReader(b)); err != nil {
		in.abort()
		return err
	}
	return in.commit(want)
}
