package image

import (
	"context"
	"fmt"
	"io"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/partial"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"golang.org/x/sync/errgroup"
)

// parallelUploads is the number of layers that are uploaded at the same time, as in Docker.
const parallelUploads = 5

// PushOptions configures a push.
type PushOptions struct {
	// Auth contains the credentials for the registry. If nil, the user's docker
	// configuration and its credential helpers are used.
	Auth *authn.AuthConfig
	// Progress is called for each layer, possibly from several goroutines. It may be nil.
	Progress func(Progress)
}

// Pushed describes the image in the registry after a push.
type Pushed struct {
	Tag    string
	Digest string
	Size   int64 // of the manifest
}

// Push uploads an image to the registry in its name. It sends layers as they are
// stored. Those from `docker save` are not compressed.
func (s *Store) Push(ctx context.Context, image string, o PushOptions) (Pushed, error) {
	n, err := ParseName(image)
	if err != nil {
		return Pushed{}, err
	}
	if n.Digest != "" {
		return Pushed{}, fmt.Errorf("cannot push %s: the name contains a digest: leave out the part from @ on", image)
	}
	img, err := s.Get(n.String())
	if err != nil {
		return Pushed{}, fmt.Errorf("An image does not exist locally with the tag: %s: %w", Familiar(n.Repository), err) //nolint:staticcheck // Docker's words
	}
	defer s.Hold(img)()
	pull := PullOptions{Auth: o.Auth, Progress: o.Progress}
	to, err := name.NewRepository(n.Repository)
	if err != nil {
		return Pushed{}, err
	}
	auth, err := pull.authenticator(ctx, source{repo: to})
	if err != nil {
		return Pushed{}, fmt.Errorf("credentials for %s: %w", to.RegistryStr(), err)
	}
	r := &repository{repo: to, retries: longRetries, report: func(status string) { pull.reportRetry(n, status) }}
	if err = s.connect(ctx, r, auth, to.Scope(transport.PushScope)); err == nil {
		err = s.upload(ctx, r, img, n, &pull)
	}
	if err != nil {
		return Pushed{}, explainPush(n, to, err)
	}
	manifest, err := s.describe(img.Manifest)
	return Pushed{Tag: n.Tag, Digest: img.Manifest, Size: manifest.Size}, err
}

// upload sends an image. Its layers go first, each with its own retries, so that one failure does not end the others.
func (s *Store) upload(ctx context.Context, r *repository, img *Image, n Name, o *PullOptions) error {
	stored, err := partial.CompressedToImage(storedManifest{s, img})
	if err != nil {
		return err
	}
	layers := make(map[v1.Hash]v1.Descriptor) // an image may have a layer twice
	for _, l := range img.Layers {
		layers[l.Digest] = l
		o.report(Progress{ID: short(l.Digest), Status: "Preparing"})
	}
	uploads, uploading := errgroup.WithContext(ctx)
	uploads.SetLimit(parallelUploads)
	for _, l := range layers {
		uploads.Go(func() error { return s.uploadLayer(uploading, r, l, o) })
	}
	if err := uploads.Wait(); err != nil {
		return err
	}
	return r.retry(ctx, func() error { return remote.Write(r.reference(n), stored, r.options(ctx)...) })
}

// uploadLayer sends a layer, unless the registry has it.
func (s *Store) uploadLayer(ctx context.Context, r *repository, l v1.Descriptor, o *PullOptions) error {
	layer, err := partial.CompressedToLayer(storedLayer{s, l})
	if err != nil {
		return err
	}
	report := func(status string) { o.report(Progress{ID: short(l.Digest), Status: status}) }
	retries := retrier{limit: longRetries, report: report}
	if err := retries.do(ctx, func() error { return remote.WriteLayer(r.repo, layer, r.options(ctx)...) }); err != nil {
		return err
	}
	report("Pushed")
	return nil
}

func explainPush(n Name, to name.Repository, err error) error {
	if IsUnauthorized(err) {
		return fmt.Errorf("push access denied for %s: log in with 'docker login %s', or check that the repository is yours: %w", Familiar(n.Repository), to.RegistryStr(), err)
	}
	return fmt.Errorf("push %s: %w", Familiar(n.String()), err)
}

// A storedManifest provides an image in the store to the registry library.
type storedManifest struct {
	store *Store
	img   *Image
}

func (m storedManifest) RawManifest() ([]byte, error) {
	h, err := v1.NewHash(m.img.Manifest)
	if err != nil {
		return nil, err
	}
	return m.store.readBlob(h)
}

func (m storedManifest) MediaType() (types.MediaType, error) {
	d, err := m.store.describe(m.img.Manifest)
	return d.MediaType, err
}

func (m storedManifest) RawConfigFile() ([]byte, error) {
	h, err := v1.NewHash(m.img.ID)
	if err != nil {
		return nil, err
	}
	return m.store.readBlob(h)
}

func (m storedManifest) LayerByDigest(h v1.Hash) (partial.CompressedLayer, error) {
	for _, l := range m.img.Layers {
		if l.Digest == h {
			return storedLayer{m.store, l}, nil
		}
	}
	return nil, fmt.Errorf("the image has no layer %s", h)
}

type storedLayer struct {
	store *Store
	desc  v1.Descriptor
}

func (l storedLayer) Digest() (v1.Hash, error)            { return l.desc.Digest, nil }
func (l storedLayer) Size() (int64, error)                { return l.desc.Size, nil }
func (l storedLayer) MediaType() (types.MediaType, error) { return l.desc.MediaType, nil }
func (l storedLayer) Compressed() (io.ReadCloser, error) {
	r, _, err := l.store.openBlob(l.desc.Digest)
	return r, err
}
