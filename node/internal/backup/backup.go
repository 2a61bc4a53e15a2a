// Package backup writes and reads the archive of `ovnd swarm backup`: a gzipped tar file with
//
//	backup.json     a [Manifest]
//	swarm           the swarm's store, see cluster.Backup
//	volumes/NAME/…  each volume as it is in the state directory, with the containers' user IDs
//
// in this order. The checksum at the end of the gzip stream shows that an archive is complete.
package backup

import (
	"archive/tar"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"strings"
	"time"

	"github.com/klauspost/compress/gzip"
)

const (
	// format is the version of the archive's layout.
	format = 1

	manifestName = "backup.json"
	swarmName    = "swarm"
	volumesDir   = "volumes/"

	// Limits of the entries that are read into memory, in bytes.
	maxManifest = 1 << 20
	maxSwarm    = 1 << 30
)

// A Manifest describes a backup.
type Manifest struct {
	Format   int
	Version  string // of ovnd
	Created  time.Time
	NodeID   string
	Hostname string
	Labels   map[string]string `json:",omitempty"` // the node's engine labels
	Locked   bool              `json:",omitempty"` // the store is encrypted by the unlock key
	Volumes  []string          `json:",omitempty"`
	Omitted  []string          `json:",omitempty"` // the node's other named volumes
}

// A Writer writes an archive. Without Close the archive is incomplete, and readers refuse it.
type Writer struct {
	zip *gzip.Writer
	tar *tar.Writer
}

// NewWriter begins an archive. The caller adds each of m.Volumes.
func NewWriter(to io.Writer, m Manifest, swarm []byte) (*Writer, error) {
	m.Format = format
	manifest, err := json.MarshalIndent(m, "", "  ")
	if err != nil {
		return nil, err
	}
	if len(manifest) > maxManifest || len(swarm) > maxSwarm {
		return nil, fmt.Errorf("a backup has room for %d MiB of the swarm's state and %d MiB of volume names", maxSwarm>>20, maxManifest>>20)
	}
	zip, err := gzip.NewWriterLevel(to, gzip.BestSpeed) // containers are paused meanwhile
	if err != nil {
		return nil, err
	}
	w := &Writer{zip: zip, tar: tar.NewWriter(zip)}
	if err := w.add(manifestName, manifest, m.Created); err != nil {
		return nil, err
	}
	return w, w.add(swarmName, swarm, m.Created)
}

func (w *Writer) add(name string, content []byte, modified time.Time) error {
	if err := w.tar.WriteHeader(&tar.Header{Name: name, Size: int64(len(content)), Mode: 0o600, ModTime: modified}); err != nil {
		return err
	}
	_, err := w.tar.Write(content)
	return err
}

// AddVolume adds a volume. write produces a tar stream whose names begin with the volume's.
func (w *Writer) AddVolume(write func(io.Writer) error) error {
	return pipe(write, func(r io.Reader) error {
		return copyEntries(w.tar, tar.NewReader(r), func(name string) (string, error) { return volumesDir + name, nil })
	})
}

// Close completes the archive.
func (w *Writer) Close() error {
	if err := w.tar.Close(); err != nil {
		return err
	}
	return w.zip.Close()
}

// A Reader reads an archive.
type Reader struct {
	Manifest Manifest
	Swarm    []byte

	zip *gzip.Reader
	tar *tar.Reader
}

// NewReader reads the beginning of an archive. Only [Reader.Finish] tells whether that was intact.
func NewReader(from io.Reader) (*Reader, error) {
	zip, err := gzip.NewReader(from)
	if err != nil {
		return nil, notBackup(err)
	}
	r := &Reader{zip: zip, tar: tar.NewReader(zip)}
	manifest, err := r.read(manifestName, maxManifest)
	if err == nil {
		err = json.Unmarshal(manifest, &r.Manifest)
	}
	if err != nil {
		return nil, notBackup(err)
	}
	if m := &r.Manifest; m.Format != format {
		return nil, fmt.Errorf("the backup has format %d, and this program reads format %d: restore it with ovnd %s or later", m.Format, format, m.Version)
	}
	for _, name := range r.Manifest.Volumes {
		if !fs.ValidPath(name) || name == "." || strings.Contains(name, "/") {
			return nil, damaged(fmt.Errorf("%q is not the name of a volume", name))
		}
	}
	if r.Swarm, err = r.read(swarmName, maxSwarm); err != nil {
		return nil, damaged(err)
	}
	return r, nil
}

func notBackup(err error) error {
	return fmt.Errorf(`not an archive of "ovnd swarm backup": %w`, err)
}

func damaged(err error) error {
	return fmt.Errorf("the backup is incomplete or damaged: %w", err)
}

// read returns the content of the next entry.
func (r *Reader) read(name string, limit int64) ([]byte, error) {
	h, err := r.tar.Next()
	if err != nil {
		return nil, err
	}
	if h.Name != name || h.Size > limit {
		return nil, fmt.Errorf("found %q with %d bytes in place of %s", h.Name, h.Size, name)
	}
	return io.ReadAll(r.tar)
}

// Finish reads the rest of the archive and checks its checksum. If there are volumes, extract
// gets them as one tar stream whose names begin with those of the volumes.
func (r *Reader) Finish(extract func(io.Reader) error) error {
	if len(r.Manifest.Volumes) > 0 {
		if err := pipe(r.writeVolumes, extract); err != nil {
			return err
		}
	}
	if _, err := io.Copy(io.Discard, r.zip); err != nil {
		return damaged(err)
	}
	return nil
}

func (r *Reader) writeVolumes(to io.Writer) error {
	w := tar.NewWriter(to)
	err := copyEntries(w, r.tar, func(name string) (string, error) {
		rest, ok := strings.CutPrefix(name, volumesDir)
		if volume, _, _ := strings.Cut(rest, "/"); !ok || !slices.Contains(r.Manifest.Volumes, volume) {
			return "", fmt.Errorf("%q belongs to none of its volumes", name)
		}
		return rest, nil
	})
	if err != nil {
		return damaged(err)
	}
	return w.Close()
}

// copyEntries copies all entries, with other names.
func copyEntries(to *tar.Writer, from *tar.Reader, rename func(string) (string, error)) error {
	for {
		h, err := from.Next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err == nil {
			h.Name, err = rename(h.Name)
		}
		if err == nil && h.Typeflag == tar.TypeLink {
			h.Linkname, err = rename(h.Linkname)
		}
		if err != nil {
			return err
		}
		h.Format = tar.FormatPAX // a name may have become too long for the former one
		if err := to.WriteHeader(h); err != nil {
			return err
		}
		if _, err := io.Copy(to, from); err != nil {
			return err
		}
	}
}

// pipe runs write and read at the same time. It returns the error of the one that failed first.
func pipe(write func(io.Writer) error, read func(io.Reader) error) error {
	r, w := io.Pipe()
	results := make(chan error, 2)
	go func() {
		err := write(w)
		results <- err
		w.CloseWithError(err)
	}()
	err := read(r)
	if err == nil {
		_, err = io.Copy(io.Discard, r) // padding
	}
	results <- err
	r.CloseWithError(err)
	return cmp.Or(<-results, <-results)
}
