package image

import (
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
	return fromSources(ctx, s, n, func(from source) (tags []string, err error) {
		r, err := s.openRepository(ctx, from, n, &o)
		if err != nil {
			return nil, err
		}
		err = r.retry(ctx, func() (err error) {
			tags, err = remote.List(r.repo, r.options(ctx)...)
			return err
		})
		return tags, err
	})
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
	return newIndexWalk(storedBlobs{s}).platforms(b)
}
