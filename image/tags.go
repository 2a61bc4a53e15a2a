package image

import (
	"bytes"
	"context"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"
)

// Tags returns the tags that a name's repository has in the registry.
func (s *Store) Tags(ctx context.Context, name string, o PullOptions) ([]string, error) {
	n, err := ParseName(name)
	if err != nil {
		return nil, err
	}
	return fromSources(ctx, s, n, func(from source) ([]string, error) {
		r, err := s.openRepository(ctx, from, &o)
		if err != nil {
			return nil, err
		}
		return remote.List(r.repo, remote.WithContext(ctx), remote.WithTransport(r.transport))
	})
}

// remotePlatforms returns the platforms for which the registry has an image.
func remotePlatforms(desc *remote.Descriptor) ([]ocispec.Platform, error) {
	if desc.MediaType.IsIndex() {
		return platformsOf(desc.Manifest)
	}
	img, err := desc.Image()
	if err != nil {
		return nil, err
	}
	c, err := img.ConfigFile()
	if err != nil {
		return nil, err
	}
	return []ocispec.Platform{configPlatform(c)}, nil
}

// Platforms returns the platforms for which an image exists, in the store or in its
// registry.
func (s *Store) Platforms(img *Image) []ocispec.Platform {
	if len(img.Indexes) > 0 {
		if list, err := s.indexedPlatforms(img.Indexes[0]); err == nil {
			return list
		}
	}
	return []ocispec.Platform{img.Platform()}
}

func (s *Store) indexedPlatforms(digest string) ([]ocispec.Platform, error) {
	h, err := v1.NewHash(digest)
	if err != nil {
		return nil, err
	}
	b, err := s.readBlob(h)
	if err != nil {
		return nil, err
	}
	return platformsOf(b)
}

// platformsOf returns the platforms in an index of images.
func platformsOf(b []byte) (list []ocispec.Platform, err error) {
	index, err := v1.ParseIndexManifest(bytes.NewReader(b))
	if err != nil {
		return nil, err
	}
	for _, m := range index.Manifests {
		if p := m.Platform; p != nil && p.OS != "unknown" { // the platform of attestations
			list = append(list, ocispec.Platform{OS: p.OS, Architecture: p.Architecture, Variant: p.Variant, OSVersion: p.OSVersion})
		}
	}
	return list, nil
}
