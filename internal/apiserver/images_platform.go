package apiserver

import (
	"fmt"
	"net/http"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/containerd/platforms"
	"github.com/moby/moby/v2/daemon/server/httputils"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/ovnd/ovnd/internal/image"
)

// queryPlatforms returns the platforms in a query parameter, each of which is JSON.
func queryPlatforms(r *http.Request, key string) ([]ocispec.Platform, error) {
	values := r.URL.Query()[key]
	if len(values) == 1 && values[0] == "" {
		return nil, nil
	}
	return httputils.DecodePlatforms(values)
}

// getFor returns an image if it is for the platforms in the query parameter key. The node
// has one platform of each image, so a request for two is an error.
func (s imageServer) getFor(r *http.Request, key, name string) (*image.Image, error) {
	wanted, err := queryPlatforms(r, key)
	if err != nil {
		return nil, err
	}
	img, err := s.images.Get(name)
	if err != nil {
		return nil, imageError(err)
	}
	for _, p := range wanted {
		if !platforms.OnlyStrict(p).Match(img.Platform()) {
			return nil, otherPlatform(name, p, img)
		}
	}
	return img, nil
}

// checkRunsOn returns an error unless a machine of the wanted platform can run the image. A
// part that either side leaves out matches.
func checkRunsOn(wanted ocispec.Platform, name string, img *image.Image) error {
	has := img.Platform()
	if wanted.Architecture == "" || has.Architecture == "" {
		return nil
	}
	upTo := wanted
	if wanted.Variant == "" || has.Variant == "" {
		upTo.Variant, has.Variant = "", ""
	}
	if platforms.Normalize(has).Architecture != wanted.Architecture || !platforms.Only(upTo).Match(has) {
		return otherPlatform(name, wanted, img)
	}
	return nil
}

// otherPlatform returns Docker's error for an image that the node has for another platform.
func otherPlatform(name string, wanted ocispec.Platform, img *image.Image) error {
	return cerrdefs.ErrNotFound.WithMessage(fmt.Sprintf("image with reference %s was found but does not match the specified platform: wanted %s, actual: %s",
		name, platforms.Format(wanted), platforms.Format(img.Platform())))
}

// wantedPlatform parses a platform such as "linux/arm64". None means that of the node.
func wantedPlatform(platform string) (p ocispec.Platform, err error) {
	if platform == "" {
		return p, nil
	}
	if p, err = platforms.Parse(platform); err != nil {
		return p, invalid("invalid platform: %v", err)
	}
	return p, nil
}

// newImagePlatform parses the platform of an image to pull or import.
func newImagePlatform(platform string) (ocispec.Platform, error) {
	p, err := wantedPlatform(platform)
	if err == nil && p.OS != "" && p.OS != "linux" {
		return p, invalid("platform %s: ovnd pulls and imports only images for linux", platform)
	}
	return p, err
}
