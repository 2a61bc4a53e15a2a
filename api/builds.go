package api

import (
	"context"

	"github.com/moby/moby/api/types/build"
	"github.com/moby/moby/v2/daemon/server/router"
)

// A buildServer serves the routes of builds.
type buildServer interface {
	// Routes returns the routes. The end of streams ends all builds.
	Routes(streams context.Context) []router.Route
	CacheUsage() ([]build.CacheRecord, error)
}

func buildRoutes(streams context.Context, b buildServer) []router.Route {
	if b == nil {
		return nil
	}
	return b.Routes(streams)
}

// buildCache counts the build cache. All of it can be removed.
func (a usageAPI) buildCache(verbose bool) (*build.DiskUsage, *[]build.CacheRecord, error) {
	usage, list := &build.DiskUsage{}, []build.CacheRecord{}
	if a.cfg.Builds == nil {
		return usage, &list, nil
	}
	list, err := a.cfg.Builds.CacheUsage()
	for _, r := range list {
		usage.TotalCount++
		usage.TotalSize += r.Size
	}
	usage.Reclaimable = usage.TotalSize
	if verbose {
		usage.Items = list
	}
	return usage, &list, err
}
