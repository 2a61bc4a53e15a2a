package image

import (
	"archive/tar"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"github.com/moby/go-archive/compression"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
)

// ErrNoArchive means that a layer is not a tar archive.
var ErrNoArchive = errors.New("this is not a tar archive of files")

// AddLayer stores an image with the layers of base, which may be nil, and one more. It
// gives the image a name unless name is empty. The layer is a tar archive, compressed
// or not. AddLayer adds the layers to config.
func (s *Store) AddLayer(ctx context.Context, base *Image, config *v1.ConfigFile, layer io.Reader, name string) (*Image, error) {
	defer s.beginAdding()()
	added, err := s.ingestLayer(ctx, layer)
	if err != nil {
		return nil, fmt.Errorf("store the layer: %w", err)
	}
	var m v1.Manifest
	config.RootFS = v1.RootFS{Type: "layers"}
	if base != nil {
		m.Annotations = map[string]string{baseAnnotation: base.Manifest}
		m.Layers = append(m.Layers, base.Layers...)
		config.RootFS.DiffIDs = append(config.RootFS.DiffIDs, base.Config.RootFS.DiffIDs...)
	}
	m.Layers = append(m.Layers, added)
	config.RootFS.DiffIDs = append(config.RootFS.DiffIDs, added.Digest)
	b, _, err := encode(config)
	if err != nil {
		return nil, err
	}
	var names []string
	if name != "" {
		names = []string{name}
	}
	return s.addImage(m, b, names)
}

// ociLayerTypes are OCI's names for Docker's layers. Podman refuses a manifest that has both kinds.
var ociLayerTypes = map[types.MediaType]types.MediaType{
	types.DockerLayer: types.OCILayer, types.DockerUncompressedLayer: types.OCIUncompressedLayer, types.DockerForeignLayer: types.OCIRestrictedLayer,
	"application/vnd.docker.image.rootfs.diff.tar.zstd": types.OCILayerZStd,
}

// addImage stores a configuration, and a manifest for it. m has the layers.
func (s *Store) addImage(m v1.Manifest, config []byte, names []string) (*Image, error) {
	id, size, _ := v1.SHA256(bytes.NewReader(config)) // it is in memory
	m.SchemaVersion, m.MediaType = 2, types.OCIManifestSchema1
	m.Layers = slices.Clone(m.Layers)
	for i, l := range m.Layers {
		m.Layers[i].MediaType = cmp.Or(ociLayerTypes[l.MediaType], l.MediaType)
	}
	m.Config = v1.Descriptor{MediaType: types.OCIConfigJSON, Digest: id, Size: size}
	manifest, digest, err := encode(m)
	if err != nil {
		return nil, err
	}
	if err := errors.Join(s.writeBlob(config, id), s.writeBlob(manifest, digest)); err != nil {
		return nil, err
	}
	if _, err := (&imageArchive{store: s}).name(digest, names); err != nil {
		return nil, err
	}
	return s.byDigest(digest.String())
}

// ingestLayer stores a layer uncompressed, so that its digest is its diff ID.
func (s *Store) ingestLayer(ctx context.Context, r io.Reader) (d v1.Descriptor, err error) {
	plain, err := compression.DecompressStream(r)
	if err != nil {
		return d, err
	}
	defer plain.Close() //nolint:errcheck // it was read to the end
	in, err := s.newIngest()
	if err != nil {
		return d, err
	}
	copied := io.TeeReader(plain, in)
	if err = checkLayer(ctx, copied); err == nil {
		_, err = io.Copy(io.Discard, copied) // the blob includes data after the end of the archive
	}
	if err != nil {
		in.abort()
		return d, err
	}
	d = v1.Descriptor{MediaType: types.OCIUncompressedLayer, Digest: in.digest(), Size: in.size}
	return d, in.commit(d.Digest)
}

// checkLayer reads a tar archive to its end.
func checkLayer(ctx context.Context, r io.Reader) error {
	for t := tar.NewReader(r); ; {
		_, err := t.Next()
		switch {
		case errors.Is(err, io.EOF):
			return ctx.Err()
		case atomicfile.IsDiskFull(err): // r writes what it reads
			return err
		case err != nil:
			return fmt.Errorf("%w: %w", ErrNoArchive, err)
		case ctx.Err() != nil:
			return ctx.Err()
		}
	}
}
