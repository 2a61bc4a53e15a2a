package apiserver

import (
	"context"
	"net/http"
	"slices"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	imagetypes "github.com/moby/moby/api/types/image"
	"github.com/moby/moby/client/pkg/versions"
	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/opencontainers/go-digest"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/ovnd/ovnd/internal/image"
)

func (s imageServer) list(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
	f, err := s.filter(r, "before", "dangling", "label", "label!", "reference", "since", "until")
	if err != nil {
		return err
	}
	images, err := s.images.List()
	if err != nil {
		return err
	}
	shared := func(*image.Image) int64 { return -1 }
	if isTrue(r.URL.Query().Get("shared-size")) {
		shared = sharedSizes(images)
	}
	version := httputils.VersionFromContext(ctx)
	users := map[string][]string{}
	if versions.GreaterThanOrEqualTo(version, "1.51") {
		users = imageUsers(s.containers)
	}
	other := func(name string) bool { return !f.matchReference(name) }
	list := []imagetypes.Summary{}
	for _, img := range images {
		if f.match(img) {
			one := imageSummary(img)
			one.SharedSize = shared(img)
			if versions.GreaterThanOrEqualTo(version, "1.51") {
				one.Containers = int64(len(users[img.ID]))
			}
			if isTrue(r.URL.Query().Get("manifests")) {
				one.Manifests = []imagetypes.ManifestSummary{manifestSummary(img, users[img.ID])}
			}
			one.RepoTags, one.RepoDigests = slices.DeleteFunc(one.RepoTags, other), slices.DeleteFunc(one.RepoDigests, other)
			list = append(list, one)
		}
	}
	return httputils.WriteJSON(w, http.StatusOK, summariesFor(version, list))
}

// legacySummary has the field that Docker sent before API version 1.44.
type legacySummary struct {
	imagetypes.Summary
	VirtualSize int64
}

// summariesFor returns a list of images for clients of an API version. Before 1.43 they
// show only images with a name.
func summariesFor(version string, list []imagetypes.Summary) []legacySummary {
	out := make([]legacySummary, 0, len(list))
	for _, s := range list {
		if len(s.RepoTags)+len(s.RepoDigests) == 0 && versions.LessThan(version, "1.43") {
			s.RepoTags, s.RepoDigests = []string{"<none>:<none>"}, []string{"<none>@<none>"}
		}
		out = append(out, legacySummary{s, s.Size})
	}
	return out
}

// sharedSizes returns a function for the size of the layers that an image shares with
// others.
func sharedSizes(images []*image.Image) func(*image.Image) int64 {
	users := make(map[v1.Hash]int)
	for _, img := range images {
		for _, l := range img.Layers {
			users[l.Digest]++
		}
	}
	return func(img *image.Image) (size int64) {
		for _, l := range img.Layers {
			if users[l.Digest] > 1 {
				size += l.Size
			}
		}
		return size
	}
}

func imageSummary(img *image.Image) imagetypes.Summary {
	tags, digests := imageNames(img)
	labels := img.Config.Config.Labels
	if labels == nil {
		labels = map[string]string{}
	}
	return imagetypes.Summary{
		ID: img.ID, Created: img.Created().Unix(), Labels: labels, RepoTags: tags, RepoDigests: digests,
		Size: img.Size(), SharedSize: -1, Containers: -1,
	}
}

// manifestSummary describes an image's manifest for this platform, the only one that the node
// has. The docker CLI takes the size of the content and the containers from it.
func manifestSummary(img *image.Image, users []string) imagetypes.ManifestSummary {
	m := imagetypes.ManifestSummary{
		ID: img.Manifest, Available: true, Kind: imagetypes.ManifestKindImage,
		Descriptor: ocispec.Descriptor{MediaType: ocispec.MediaTypeImageManifest, Digest: digest.Digest(img.Manifest)},
		ImageData: &imagetypes.ImageProperties{
			Platform:   img.Platform(),
			Containers: append([]string{}, users...),
		},
	}
	m.Size.Content, m.Size.Total = img.Size(), img.Size()
	return m
}

// imageUsers returns the IDs of the containers of each image, by the image's ID.
func imageUsers(containers ContainerBackend) map[string][]string {
	users := make(map[string][]string)
	for _, c := range containers.Containers() {
		users[c.ImageID] = append(users[c.ImageID], c.ID)
	}
	return users
}
