package image

import (
	"fmt"
	"io"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"github.com/ovnd/ovnd/internal/image/buildcache"
)

// A Build adds layers and images to a store. Until its End, the store removes no files.
type Build struct {
	store     *Store
	endAdding func()
}

// BeginBuild returns a new Build.
func (s *Store) BeginBuild() Build { return Build{s, s.beginAdding()} }

// BuildCache returns the store's build cache, whose layers the store keeps.
func (s *Store) BuildCache() buildcache.Cache { return buildcache.In(s.dir, s.unpacked) }

// End ends the build, and removes the files of the images that were removed meanwhile. Layers that neither an image nor
// the cache has go with the next removal.
func (b Build) End() { b.endAdding() }

// Config returns the configuration of an image as it is stored.
func (b Build) Config(img *Image) ([]byte, error) {
	id, err := v1.NewHash(img.ID)
	if err != nil {
		return nil, err
	}
	return b.store.readBlob(id)
}

// Layer describes a layer of [Build.AddLayer], and reports whether the store still has it.
func (b Build) Layer(diff string, size int64) (v1.Descriptor, bool) {
	d := v1.Descriptor{MediaType: types.OCIUncompressedLayer, Digest: v1.Hash{Algorithm: "sha256", Hex: diff}, Size: size}
	return d, b.store.hasLayer(d.Digest)
}

// AddLayer stores the tar archive that write writes, and unpacks it meanwhile. The layer's digest is its diff ID.
func (b Build) AddLayer(write func(layer io.Writer) error) (d v1.Descriptor, err error) {
	blob, err := b.store.newIngest()
	if err != nil {
		return d, err
	}
	r := newReceiver(blob)
	r.unpack(false, v1.Hash{})
	if err := write(r); err != nil {
		r.abort()
		return d, err
	}
	d = v1.Descriptor{MediaType: types.OCIUncompressedLayer, Size: r.size}
	if d.Digest, err = r.finish(); err == nil {
		err = r.commit()
	}
	if err == nil {
		err = b.store.keepArchive(d.Digest)
	}
	if err != nil {
		return d, fmt.Errorf("store the layer: %w", err)
	}
	b.store.checked.Store(d.Digest.Hex, time.Now())
	return d, nil
}

// AddImage stores an image with a configuration, layers that the store has, and any number of names.
func (b Build) AddImage(config []byte, layers []v1.Descriptor, names []string) (*Image, error) {
	return b.store.addImage(v1.Manifest{Layers: layers}, config, names)
}
