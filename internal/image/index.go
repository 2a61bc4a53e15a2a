package image

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"runtime"
	"slices"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"
)

// maxIndexReads limits the manifests and nested indexes that are read to find the platforms of an index.
const maxIndexReads = 128

// A blobReader reads the small blobs of images, from a registry or from the store.
type blobReader interface {
	readManifest(v1.Descriptor) ([]byte, error) // of an image or an index
	readConfig(v1.Descriptor) ([]byte, error)
}

// storedBlobs is the blobReader of a store.
type storedBlobs struct{ store *Store }

func (b storedBlobs) readManifest(d v1.Descriptor) ([]byte, error) { return b.readConfig(d) }

func (b storedBlobs) readConfig(d v1.Descriptor) ([]byte, error) { return b.store.readBlob(d.Digest) }

// An indexWalk finds the images of one index. OCI allows indexes in an index, and entries without a platform.
type indexWalk struct {
	blobs   blobReader
	reads   int
	indexes map[v1.Hash][]byte // the indexes that it has read
}

func newIndexWalk(blobs blobReader) *indexWalk {
	return &indexWalk{blobs: blobs, indexes: make(map[v1.Hash][]byte)}
}

// choose returns the image for the options' platform. It reads other blobs only if the index itself names none.
func (w *indexWalk) choose(index []byte, o *PullOptions) (v1.Descriptor, error) {
	entries, err := indexEntries(index)
	if err != nil {
		return v1.Descriptor{}, err
	}
	if d, err := o.choose(entries); err == nil && !d.MediaType.IsIndex() {
		return d, nil
	}
	if entries, err = w.images(index); err != nil {
		return v1.Descriptor{}, err
	}
	return o.choose(entries)
}

// platforms returns the platforms of an image's manifest or of an index.
func (w *indexWalk) platforms(manifest []byte) (list []ocispec.Platform, err error) {
	var images []v1.Descriptor
	if manifestType(manifest).IsIndex() {
		images, err = w.images(manifest)
	} else {
		images, err = w.withPlatform(v1.Descriptor{}, manifest)
	}
	for _, d := range images {
		p := d.Platform
		list = append(list, ocispec.Platform{OS: p.OS, Architecture: p.Architecture, Variant: p.Variant, OSVersion: p.OSVersion})
	}
	return list, err
}

// images returns the images of an index and of the indexes in it, each with its platform.
func (w *indexWalk) images(index []byte) (all []v1.Descriptor, err error) {
	entries, err := indexEntries(index)
	if err != nil {
		return nil, err
	}
	for _, d := range entries {
		images, err := w.expand(d)
		if err != nil && !isMissing(err) { // nodes, archives and some mirrors have only one platform's blobs
			return nil, err
		}
		all = append(all, images...)
	}
	return all, nil
}

// expand returns the images that an entry of an index stands for.
func (w *indexWalk) expand(d v1.Descriptor) ([]v1.Descriptor, error) {
	if d.Platform != nil && !d.MediaType.IsIndex() {
		return []v1.Descriptor{d}, nil
	}
	if w.reads++; w.reads > maxIndexReads {
		return nil, fmt.Errorf("the image's index has more than %d nested indexes and entries without a platform", maxIndexReads)
	}
	raw, err := w.blobs.readManifest(d)
	if err != nil {
		return nil, err
	}
	if !manifestType(raw).IsIndex() {
		return w.withPlatform(d, raw)
	}
	w.indexes[d.Digest] = raw
	return w.images(raw)
}

// withPlatform returns d with the platform in its configuration, or nothing if the manifest is not that of an image.
func (w *indexWalk) withPlatform(d v1.Descriptor, manifest []byte) ([]v1.Descriptor, error) {
	m, err := parseManifest(manifest)
	if err != nil || isArtifact(m.Config.MediaType) {
		return nil, err
	}
	raw, err := w.blobs.readConfig(m.Config)
	if err != nil {
		return nil, err
	}
	c, err := parseConfig(raw)
	if err != nil || c.OS == unknownOS {
		return nil, err
	}
	// The defaults agree with Image.Runnable.
	d.Platform = &v1.Platform{OS: cmp.Or(c.OS, "linux"), Architecture: cmp.Or(c.Architecture, runtime.GOARCH), Variant: c.Variant}
	return []v1.Descriptor{d}, nil
}

// unknownOS is in the platform of attestations.
const unknownOS = "unknown"

// indexEntries returns the images and indexes in an index, without attestations, signatures and other artifacts.
func indexEntries(raw []byte) ([]v1.Descriptor, error) {
	index, err := v1.ParseIndexManifest(bytes.NewReader(raw))
	if err != nil {
		return nil, fmt.Errorf("index of the image: %w", err)
	}
	return slices.DeleteFunc(index.Manifests, func(d v1.Descriptor) bool {
		isManifest := d.MediaType == "" || d.MediaType.IsImage() || d.MediaType.IsIndex() || d.MediaType.IsSchema1()
		return !isManifest || isArtifact(types.MediaType(d.ArtifactType)) || d.Platform != nil && d.Platform.OS == unknownOS
	}), nil
}

// isArtifact reports whether the type of a configuration, or an artifact type, is not that of an image.
func isArtifact(t types.MediaType) bool {
	return t != "" && t != "application/octet-stream" && !t.IsConfig() // Docker 1.10 wrote the generic type
}

// isMissing reports whether err means that a blobReader lacks a blob.
func isMissing(err error) bool {
	te, answered := transportError(err)
	return errors.Is(err, errBroken) || answered && te.StatusCode == http.StatusNotFound
}

// markIndexes adds a stored index and the stored indexes in it to a set of blobs.
func (s *Store) markIndexes(index v1.Hash, blobs map[string]bool) {
	if blobs[index.Hex] {
		return
	}
	blobs[index.Hex] = true
	raw, _ := s.readBlob(index) // a lost index has no entries
	entries, _ := indexEntries(raw)
	for _, d := range entries {
		if d.MediaType.IsIndex() {
			s.markIndexes(d.Digest, blobs)
		}
	}
}
