package build

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/moby/buildkit/client/llb/sourceresolver"
	"github.com/moby/buildkit/solver/pb"

	"github.com/ovnd/ovnd/image"
)

func checkSource(op *pb.SourceOp) error {
	switch scheme, _, _ := strings.Cut(op.Identifier, "://"); scheme {
	case "docker-image", "local", "http", "https":
		return nil
	case "git":
		return refuse("ovnd builds from no git source: clone it, and give its directory as the context")
	default:
		return refuse("ovnd builds from no %s source", scheme)
	}
}

func (j *Job) source(o *operation, op *pb.SourceOp) (s snapshot, err error) {
	switch scheme, rest, _ := strings.Cut(op.Identifier, "://"); scheme {
	case "docker-image":
		return j.imageSource(o, rest)
	case "local":
		s.dir, err = j.localSource(rest, op.Attrs, o.vertex)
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
		if img, err = j.resolveImage(j.ctx, ref, nil, o.vertex); err != nil {
			return s, err
		}
	}
	for i, blob := range img.Layers {
		s.layers = append(s.layers, layer{blob: blob, diff: img.Config.RootFS.DiffIDs[i]})
	}
	return s, nil
}

// resolveImage returns a base image. It asks the registry if the store lacks the image, or for --pull. opt may be nil.
func (j *Job) resolveImage(ctx context.Context, ref string, opt *sourceresolver.ResolveImageOpt, v *vertex) (*image.Image, error) {
	pull := image.PullOptions{Summary: func(text string) { fmt.Fprintln(logWriter{v, Stdout}, text) }}
	if opt != nil && opt.Platform != nil && opt.Platform.Architecture != runtime.GOARCH {
		pull.Architecture, pull.Variant = opt.Platform.Architecture, opt.Platform.Variant
	}
	img, err := j.storedImage(ref)
	missing := errors.Is(err, image.ErrNotFound)
	otherCPU := err == nil && pull.Architecture != "" && img.Config.Architecture != pull.Architecture
	if missing || otherCPU || opt != nil && opt.ResolveMode == pb.AttrImageResolveModeForcePull {
		if parsed, err := name.ParseReference(ref); err == nil && j.client.Auth != nil {
			pull.Auth = j.client.Auth(ctx, parsed.Context().RegistryStr())
		}
		img, err = j.builder.cfg.Pull(ctx, ref, pull)
	}
	if err != nil {
		return nil, err
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	j.images[img.Digest()] = img
	return img, nil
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
