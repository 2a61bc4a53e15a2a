package image

import (
	"archive/tar"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

// Save writes images as an archive that `docker load`, `podman load` and
// [Store.Load] can read. If a layer is damaged, it writes nothing.
func (s *Store) Save(ctx context.Context, w io.Writer, images []string) error {
	verified := make(map[string]bool) // by manifest
	for _, name := range images {
		img, err := s.Get(name)
		if err != nil {
			return err
		}
		defer s.Hold(img)()
		if verified[img.Manifest] {
			continue
		}
		if err := s.verifyImage(ctx, img); err != nil {
			return fmt.Errorf("save %s: %w", name, err)
		}
		verified[img.Manifest] = true
	}
	return s.writeArchive(ctx, w, images)
}

// writeArchive is Save without the check before the first byte.
func (s *Store) writeArchive(ctx context.Context, w io.Writer, images []string) error {
	a := archiveWriter{store: s, tar: tar.NewWriter(w), written: make(map[v1.Hash]bool)}
	index := v1.IndexManifest{SchemaVersion: 2, MediaType: types.OCIImageIndex}
	var saved []savedImage
	for _, name := range images {
		img, err := s.Get(name)
		if err != nil {
			return err
		}
		defer s.Hold(img)()
		entry, err := a.image(ctx, img)
		if err != nil {
			return fmt.Errorf("save %s: %w", name, err)
		}
		manifest, err := s.describe(img.Manifest)
		if err != nil {
			return err
		}
		if n, err := ParseName(name); err == nil && n.Tag != "" && findByName([]*Image{img}, name) != nil {
			entry.RepoTags = []string{Familiar(n.String())}
			manifest.Annotations = map[string]string{
				"io.containerd.image.name":          n.String(),
				"org.opencontainers.image.ref.name": n.Tag,
			}
		}
		if i := slices.IndexFunc(saved, func(s savedImage) bool { return s.Config == entry.Config }); i >= 0 {
			saved[i].RepoTags = append(saved[i].RepoTags, entry.RepoTags...)
		} else {
			saved = append(saved, entry)
		}
		index.Manifests = append(index.Manifests, manifest)
	}
	for _, f := range []struct {
		name string
		v    any
	}{{ociIndex, index}, {dockerIndex, saved}, {"oci-layout", map[string]string{"imageLayoutVersion": "1.0.0"}}} {
		if err := a.json(f.name, f.v); err != nil {
			return err
		}
	}
	return a.tar.Close()
}

// describe returns the descriptor of a manifest.
func (s *Store) describe(manifest string) (d v1.Descriptor, err error) {
	if d.Digest, err = v1.NewHash(manifest); err != nil {
		return d, err
	}
	b, err := s.readBlob(d.Digest)
	if err != nil {
		return d, err
	}
	var m v1.Manifest
	if err := json.Unmarshal(b, &m); err != nil {
		return d, err
	}
	d.Size, d.MediaType = int64(len(b)), m.MediaType
	if d.MediaType == "" {
		d.MediaType = types.OCIManifestSchema1
	}
	return d, nil
}

// An archiveWriter writes an archive in which each blob occurs once.
type archiveWriter struct {
	store   *Store
	tar     *tar.Writer
	written map[v1.Hash]bool
}

func (a *archiveWriter) image(ctx context.Context, img *Image) (savedImage, error) {
	entry := savedImage{RepoTags: []string{}}
	manifest, err := v1.NewHash(img.Manifest)
	if err != nil {
		return entry, err
	}
	config, err := v1.NewHash(img.ID)
	if err != nil {
		return entry, err
	}
	blobs := []v1.Hash{manifest, config}
	for _, l := range img.Layers {
		blobs = append(blobs, l.Digest)
		entry.Layers = append(entry.Layers, archivePath(l.Digest))
	}
	entry.Config = archivePath(config)
	for _, d := range blobs {
		if err := ctx.Err(); err != nil {
			return entry, err
		}
		if err := a.blob(d); err != nil {
			return entry, err
		}
	}
	return entry, nil
}

func archivePath(d v1.Hash) string { return dirBlobs + "/" + d.Hex }

func (a *archiveWriter) blob(d v1.Hash) error {
	if a.written[d] {
		return nil
	}
	a.written[d] = true
	f, size, err := a.store.openBlob(d)
	if err != nil {
		return err
	}
	_ = f.Close() // only its size was needed
	if err := a.header(archivePath(d), size); err != nil {
		return err
	}
	return a.store.writeBlobTo(a.tar, d)
}

func (a *archiveWriter) json(name string, v any) error {
	b, err := json.Marshal(v)
	if err != nil {
		return err
	}
	if err := a.header(name, int64(len(b))); err != nil {
		return err
	}
	_, err = a.tar.Write(b)
	return err
}

func (a *archiveWriter) header(name string, size int64) error {
	return a.tar.WriteHeader(&tar.Header{Name: name, Size: size, Mode: 0o644, ModTime: time.Unix(0, 0)})
}
