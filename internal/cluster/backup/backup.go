// Package backup writes and reads the archive of `ovnd swarm backup`: a gzipped tar file with
//
//	backup.json     a [Manifest]
//	swarm           the swarm's store, see cluster.Backup
//	volumes/NAME/…  each volume as it is in the state directory, with the containers' user IDs
//
// in this order. The volumes of the manager come first, then the copies of other nodes' volumes.
// Entries have PAX records for extended attributes, nanoseconds and holes.
// The checksum at the end of the gzip stream shows that an archive is complete.
//
// The archive's format number is 2 if it has volumes of other nodes, and 1 otherwise.
package backup

import (
	"archive/tar"
	"bufio"
	"bytes"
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
	"golang.org/x/time/rate"

	"github.com/ovnd/ovnd/internal/image/tarfile"
)

const (
	// Versions of the archive's layout. An archive without copies has the first.
	formatOwn    = 1
	formatCopies = 2

	manifestName = "backup.json"
	swarmName    = "swarm"
	volumesDir   = "volumes/"

	// bufferSize is the size of the buffers for output, in bytes.
	bufferSize = 256 << 10

	// Limits of the entries that are read into memory, in bytes.
	maxManifest = 16 << 20
	maxSwarm    = 1 << 30
)

// A Manifest describes a backup.
type Manifest struct {
	Format   int
	Version  string // of ovnd
	Created  time.Time
	SwarmID  string `json:",omitempty"`
	NodeID   string
	Hostname string
	Labels   map[string]string `json:",omitempty"` // the node's engine labels
	Locked   bool              `json:",omitempty"` // the store is encrypted by the unlock key
	Volumes  []string          `json:",omitempty"`
	Omitted  []string          `json:",omitempty"` // the node's other named volumes
	Copies   []Copy            `json:",omitempty"` // volumes of other nodes
	Outdated []string          `json:",omitempty"` // the archive's volumes of which a service has used another copy later
	Lacking  []string          `json:",omitempty"` // see Plan
	Warnings []string          `json:",omitempty"` // likewise
	Coverage Coverage          `json:",omitzero"`
	NoIPv6   bool              `json:",omitempty"` // the node had IPv6 turned off: see LacksIPv6
}

// LacksIPv6 reports whether the node had IPv6 turned off, or was older than version 0.6, which brought
// both IPv6 and SwarmID.
func (m *Manifest) LacksIPv6() bool { return m.NoIPv6 || m.SwarmID == "" }

// names returns the names of all volumes in the archive.
func (m *Manifest) names() []string {
	names := slices.Clone(m.Volumes)
	for _, c := range m.Copies {
		names = append(names, c.As)
	}
	return names
}

// Exceeds describes what the archive of m has, and that of other lacks. It returns "" if that is nothing.
// Volumes of one name on two nodes differ: a task that has moved starts with an empty one.
func (m *Manifest) Exceeds(other *Manifest) string {
	bothKnown := m.SwarmID != "" && other.SwarmID != ""
	if bothKnown && m.SwarmID != other.SwarmID {
		return "the state of another swarm"
	}
	type place struct{ nodeID, volume string }
	has := make(map[place]bool)
	for _, v := range other.origins() {
		has[place{v.NodeID, v.Volume}] = true
	}
	var lacking []string
	for _, v := range m.origins() {
		if !has[place{v.NodeID, v.Volume}] && !m.mayLose(v, other) {
			lacking = append(lacking, v.Volume+" on "+v.Node)
		}
	}
	if len(lacking) == 0 {
		return ""
	}
	return "volumes that the new backup lacks (" + firstNames(lacking) + ")"
}

// origins returns all volumes in the archive, with their nodes.
func (m *Manifest) origins() []Copy {
	all := slices.Clone(m.Copies)
	for _, name := range m.Volumes {
		all = append(all, Copy{NodeID: m.NodeID, Node: m.Hostname, Volume: name, As: name})
	}
	return all
}

func (m *Manifest) checkNames() error {
	names := m.names()
	if len(slices.Compact(slices.Sorted(slices.Values(names)))) < len(names) {
		return errors.New("it has two volumes of one name")
	}
	for _, c := range m.Copies {
		if len(c.Node) > maxNodeName {
			return errors.New("the name of a node is too long")
		}
		names = append(names, c.Volume, c.Node)
	}
	for _, name := range names {
		if !fs.ValidPath(name) || name == "." || strings.Contains(name, "/") {
			return fmt.Errorf("%q is not the name of a volume", name)
		}
	}
	return nil
}

// A Writer writes an archive. Without Close the archive is incomplete, and readers refuse it.
type Writer struct {
	out *bufio.Writer
	zip *gzip.Writer
	tar *tarfile.Writer

	forManager bool // it has no manifest
	keepAlive  rate.Sometimes
	warnings   []string
	unsent     string // a warning for the manager
}

// NewWriter begins an archive. The caller adds each of m.Volumes and m.Copies.
func NewWriter(to io.Writer, m Manifest, swarm []byte) (*Writer, error) {
	m.Format = formatOwn
	if len(m.Copies) > 0 {
		m.Format = formatCopies
	}
	manifest, err := json.MarshalIndent(m, "", "  ")
	if err != nil {
		return nil, err
	}
	if len(manifest) > maxManifest || len(swarm) > maxSwarm {
		return nil, fmt.Errorf("the backup is too large: it has room for %d MiB of the swarm's state and %d MiB of volume names", maxSwarm>>20, maxManifest>>20)
	}
	w, err := NewVolumeWriter(to)
	if err != nil {
		return nil, err
	}
	w.forManager = false
	if err := w.add(manifestName, manifest, m.Created); err != nil {
		return nil, err
	}
	return w, w.add(swarmName, swarm, m.Created)
}

func (w *Writer) add(name string, content []byte, modified time.Time) error {
	h := tar.Header{Name: name, Typeflag: tar.TypeReg, Size: int64(len(content)), Mode: 0o600, ModTime: modified}
	return w.tar.Add(tarfile.Dense(&h), bytes.NewReader(content))
}

// AddVolume adds a volume. write produces a tar stream whose names begin with the volume's.
func (w *Writer) AddVolume(write func(io.Writer) error) error {
	return pipe(write, func(r io.Reader) error {
		rename := renaming(func(name string) (string, error) { return volumesDir + name, nil })
		return copyEntries(w.tar, tarfile.NewReader(r), func(h *tarfile.Header) error {
			w.attachWarning(h)
			return rename(h)
		})
	})
}

// Close completes the archive.
func (w *Writer) Close() error {
	if err := w.tar.Close(); err != nil {
		return err
	}
	return cmp.Or(w.zip.Close(), w.out.Flush())
}

// A Reader reads an archive.
type Reader struct {
	Manifest Manifest
	Swarm    []byte

	zip *gzip.Reader
	tar *tarfile.Reader
}

// ReadManifest returns the manifest of an archive of any format.
func ReadManifest(from io.Reader) (*Manifest, error) {
	r, err := begin(from)
	if err != nil {
		return nil, err
	}
	return &r.Manifest, nil
}

// begin reads an archive up to the end of its manifest.
func begin(from io.Reader) (*Reader, error) {
	zip, err := gzip.NewReader(from)
	if err != nil {
		return nil, notBackup(err)
	}
	r := &Reader{zip: zip, tar: tarfile.NewReader(zip)}
	manifest, err := r.read(manifestName, maxManifest)
	if err == nil {
		err = json.Unmarshal(manifest, &r.Manifest)
	}
	if err != nil {
		return nil, notBackup(err)
	}
	return r, nil
}

// NewReader reads the beginning of an archive. Only [Reader.Finish] tells whether that was intact.
func NewReader(from io.Reader) (*Reader, error) {
	r, err := begin(from)
	if err != nil {
		return nil, err
	}
	if m := &r.Manifest; m.Format != formatOwn && m.Format != formatCopies {
		return nil, fmt.Errorf("the backup has format %d, and this program reads formats up to %d: restore it with ovnd %s or later", m.Format, formatCopies, m.Version)
	}
	if err := r.Manifest.checkNames(); err != nil {
		return nil, damaged(err)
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
	if len(r.Manifest.names()) > 0 {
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
	w := tarfile.NewWriter(to)
	volumes := slices.Sorted(slices.Values(r.Manifest.names()))
	err := copyEntries(w, r.tar, renaming(func(name string) (string, error) {
		rest, ok := strings.CutPrefix(name, volumesDir)
		volume, _, _ := strings.Cut(rest, "/")
		if _, listed := slices.BinarySearch(volumes, volume); !ok || !listed {
			return "", fmt.Errorf("%q belongs to none of its volumes", name)
		}
		return rest, nil
	}))
	if err != nil {
		return damaged(err)
	}
	return w.Close()
}

// renaming returns an edit for copyEntries that changes the names of entries and of the targets of hard links.
func renaming(rename func(string) (string, error)) func(*tarfile.Header) error {
	return func(h *tarfile.Header) (err error) {
		if h.Name, err = rename(h.Name); err == nil && h.Typeflag == tar.TypeLink {
			h.Linkname, err = rename(h.Linkname)
		}
		return err
	}
}

// copyEntries copies all entries. edit may change their headers.
func copyEntries(to *tarfile.Writer, from *tarfile.Reader, edit func(*tarfile.Header) error) error {
	for {
		h, err := from.Next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err == nil {
			err = edit(h)
		}
		if errors.Is(err, errSkip) {
			continue
		}
		if err != nil {
			return err
		}
		if err := to.Add(h, from); err != nil {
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
