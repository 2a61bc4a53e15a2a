package images

import (
	"cmp"
	"context"
	"io"
	"runtime"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/ovnd/ovnd/internal/apiserver"
	"github.com/ovnd/ovnd/internal/image"
)

// Import implements apiserver.ImageBackend.
func (im *Images) Import(ctx context.Context, files io.Reader, req apiserver.ImportImage) (*image.Image, error) {
	now := v1.Time{Time: time.Now().UTC()}
	config := &v1.ConfigFile{
		Created: now, OS: "linux", Architecture: cmp.Or(req.Architecture, runtime.GOARCH), Variant: req.Variant,
		History: []v1.History{{Created: now, Comment: req.Comment}},
	}
	if err := ApplyInstructions(&config.Config, req.Changes); err != nil {
		return nil, cerrdefs.ErrInvalidArgument.WithMessage(err.Error())
	}
	return im.AddLayer(ctx, nil, config, files, req.Name)
}
