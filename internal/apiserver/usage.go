package apiserver

import (
	"context"
	"net/http"

	"github.com/moby/moby/api/types/build"
	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/image"
	"github.com/moby/moby/api/types/plugin"
	"github.com/moby/moby/api/types/system"
	"github.com/moby/moby/api/types/volume"
	"github.com/moby/moby/client/pkg/versions"
	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/daemon/server/router"
)

// usageAPI serves /system/df, and an empty list of plugins: tools that show or clean up a whole engine would stop at
// an error.
type usageAPI struct {
	containers ContainerBackend
	images     ImageBackend
	volumes    VolumeBackend
	builds     BuildBackend
}

func (a usageAPI) routes() []router.Route {
	return []router.Route{
		router.NewGetRoute("/system/df", a.diskUsage),
		router.NewGetRoute("/plugins", noPlugins),
	}
}

func noPlugins(_ context.Context, w http.ResponseWriter, _ *http.Request, _ map[string]string) error {
	return httputils.WriteJSON(w, http.StatusOK, []plugin.Plugin{})
}

// legacyUsage has the fields of /system/df before API version 1.52. Kinds that were not
// requested are missing.
type legacyUsage struct {
	LayersSize int64
	Images     *[]legacySummary     `json:",omitempty"`
	Containers *[]container.Summary `json:",omitempty"`
	Volumes    *[]volume.Volume     `json:",omitempty"`
	BuildCache *[]build.CacheRecord `json:",omitempty"`
}

// diskUsage sends both the old and the new fields, as Docker does. A client that sets
// "verbose" gets only the new ones.
func (a usageAPI) diskUsage(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
	if err := httputils.ParseForm(r); err != nil {
		return err
	}
	version := httputils.VersionFromContext(ctx)
	types := r.Form["type"]
	if len(types) == 0 || versions.LessThan(version, "1.42") {
		types = []string{"container", "image", "volume", "build-cache"}
	}
	verbose := httputils.BoolValue(r, "verbose")
	var legacy legacyUsage
	var now system.DiskUsage
	for _, t := range types {
		var err error
		switch system.DiskUsageObject(t) {
		case system.ContainerObject:
			now.ContainerUsage, legacy.Containers = a.countContainers(verbose)
		case system.ImageObject:
			var list []image.Summary
			now.ImageUsage, list, err = a.countImages(verbose)
			legacy.Images = new(summariesFor(version, list))
			legacy.LayersSize = now.ImageUsage.TotalSize
		case system.VolumeObject:
			now.VolumeUsage, legacy.Volumes, err = a.countVolumes(ctx, verbose)
		case system.BuildCacheObject:
			now.BuildCacheUsage, legacy.BuildCache, err = a.countBuildCache(verbose)
		default:
			err = invalid("unknown object type: %s", t)
		}
		if err != nil {
			return err
		}
	}
	switch {
	case versions.LessThan(version, "1.52"):
		return httputils.WriteJSON(w, http.StatusOK, legacy)
	case verbose:
		return httputils.WriteJSON(w, http.StatusOK, now)
	}
	return httputils.WriteJSON(w, http.StatusOK, struct {
		legacyUsage
		system.DiskUsage
	}{legacy, now})
}
