package build

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"

	"github.com/containerd/platforms"
	"github.com/google/go-containerregistry/pkg/name"
	"github.com/moby/buildkit/client/llb/sourceresolver"
	"github.com/moby/buildkit/solver/pb"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/ovnd/ovnd/internal/image"
)

func checkSource(op *pb.SourceOp) error {
	switch scheme, _, _ := strings.Cut(op.Identifier, "://"); scheme {
	case "docker-image", "local", "http", "https":
		return nil
	case "git":
		return refuse("Git sources are not supported: clone the repository, and use its directory as the context")
	default:
		return refuse("%s sources are not supported", scheme)
	}
}

func (j *Job) source(o *operation, op *pb.SourceOp) (s snapshot, err error) {
	switch scheme, rest, _ := strings.Cut(op.Identifier, "://"); scheme {
	case "docker-image":
		return j.imageSource(o, rest)
	case "local":
		return j.localSource(rest, op.Attrs, o.vertex)
	default:
		s.dir, err = j.download(op, o.vertex)
	}
	return s, err
}

func (j *Job) imageSource(o *operation, ref string) (s snapshot, err error) {
	_, digest, _ := strings.Cut(ref, "@")
	j.mu.Lock()
	img := j.images[digest]
	j.mu.Unlock()
	if img == nil { // of a further context
		opt := new(sourceresolver.ResolveImageOpt)
		if o.Platform != nil {
			opt.Platform = new(o.Platform.Spec())
		}
		if img, err = j.resolveImage(j.ctx, ref, opt, o.vertex); err != nil {
			return s, err
		}
	}
	for i, blob := range img.Layers {
		s.layers = append(s.layers, layer{blob: blob, diff: img.Config.RootFS.DiffIDs[i]})
	}
	return s, nil
}

// resolveImage returns a base image. It asks the registry if the store lacks the image for the platform, or for --pull.
// opt may be nil.
func (j *Job) resolveImage(ctx context.Context, ref string, opt *sourceresolver.ResolveImageOpt, v *vertex) (*image.Image, error) {
	opt = cmp.Or(opt, new(sourceresolver.ResolveImageOpt))
	platform := *cmp.Or(opt.Platform, new(platforms.DefaultSpec()))
	release, err := j.builder.turns.take(ctx, ref) // a name has one platform at a time
	if err != nil {
		return nil, err
	}
	defer release()
	img, err := j.storedImage(ref)
	switch forced := opt.ResolveMode == pb.AttrImageResolveModeForcePull; {
	case errors.Is(err, image.ErrNotFound), err == nil && forced:
		img, err = j.pull(ctx, ref, platform, img, v)
	case err == nil && !isFor(img, platform):
		img, err = j.pullOtherPlatform(ctx, ref, platform, img, v)
	}
	if err != nil {
		return nil, err
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	j.images[img.Manifest] = img
	return img, nil
}

// isFor reports whether an image is for a CPU. A missing variant matches all.
func isFor(img *image.Image, p ocispec.Platform) bool {
	c := img.Config
	sameVariant := c.Variant == "" || p.Variant == "" || c.Variant == p.Variant
	return cmp.Or(c.Architecture, p.Architecture) == p.Architecture && sameVariant
}

// pullOtherPlatform is like pull. A build that has named no platform may take the stored image, with a warning.
func (j *Job) pullOtherPlatform(ctx context.Context, ref string, platform ocispec.Platform, stored *image.Image, v *vertex) (*image.Image, error) {
	img, err := j.pull(ctx, ref, platform, stored, v)
	if err == nil {
		return img, nil
	}
	j.mu.Lock()
	anyPlatform := j.anyPlatform
	j.mu.Unlock()
	mismatch := fmt.Sprintf("the node has %s only for %s, not for %s", image.Familiar(ref), platforms.Format(stored.Platform()), platforms.Format(platform))
	if !anyPlatform || platform.Architecture != runtime.GOARCH {
		return nil, fmt.Errorf("%s: %w", mismatch, err)
	}
	j.Warn(mismatch)
	return stored, nil
}

// pull pulls an image. stored, which may be nil, keeps the name if the node can run it and cannot run the new one.
func (j *Job) pull(ctx context.Context, ref string, platform ocispec.Platform, stored *image.Image, v *vertex) (*image.Image, error) {
	o := image.PullOptions{Summary: func(text string) { fmt.Fprintln(logWriter{v, Stdout}, text) }}
	if platform.Architecture != runtime.GOARCH {
		o.Architecture, o.Variant = platform.Architecture, platform.Variant
	}
	if parsed, err := name.ParseReference(ref); err == nil && j.client.Auth != nil {
		o.Auth = j.client.Auth(ctx, parsed.Context().RegistryStr())
	}
	img, err := j.builder.cfg.Pull(ctx, ref, o)
	if err != nil {
		return nil, err
	}
	if !isFor(img, platform) { // the registry has no other
		j.Warn(fmt.Sprintf("%s is for %s, not for %s", image.Familiar(ref), platforms.Format(img.Platform()), platforms.Format(platform)))
	}
	if stored != nil && stored.Runnable() == nil && img.Runnable() != nil && !strings.Contains(ref, "@") {
		err = j.builder.cfg.Store.Tag(stored.ID, ref)
	}
	return img, err
}

// storedImage also takes an image's ID, which the frontend has completed like a name.
func (j *Job) storedImage(ref string) (*image.Image, error) {
	const shortID = 12
	img, err := j.builder.cfg.Store.Get(ref)
	id := strings.TrimPrefix(strings.TrimSuffix(image.Familiar(ref), ":latest"), "sha256:")
	if errors.Is(err, image.ErrNotFound) && len(id) >= shortID {
		return j.builder.cfg.Store.Get(id)
	}
	return img, err
}
