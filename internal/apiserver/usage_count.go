package apiserver

import (
	"context"
	"io/fs"
	"path/filepath"
	"time"

	"github.com/moby/moby/api/types/build"
	"github.com/moby/moby/api/types/container"
	imagetypes "github.com/moby/moby/api/types/image"
	"github.com/moby/moby/api/types/volume"
)

// countContainers counts the containers and the bytes that they have written.
func (a usageAPI) countContainers(verbose bool) (*container.DiskUsage, *[]container.Summary) {
	all := a.containers.Containers()
	usage, list := &container.DiskUsage{}, make([]container.Summary, 0, len(all))
	for _, c := range all {
		s := summary(c, time.Now())
		if c.Sizes != nil {
			s.SizeRw, s.SizeRootFs = c.Sizes()
		}
		usage.TotalCount++
		usage.TotalSize += s.SizeRw
		if c.Running() {
			usage.ActiveCount++
		} else {
			usage.Reclaimable += s.SizeRw
		}
		list = append(list, s)
	}
	if verbose {
		usage.Items = list
	}
	return usage, &list
}

// countImages counts the images and the bytes of their layers. A layer that several images
// share counts once.
func (a usageAPI) countImages(verbose bool) (*imagetypes.DiskUsage, []imagetypes.Summary, error) {
	usage, list := &imagetypes.DiskUsage{}, []imagetypes.Summary{}
	images, err := a.images.List()
	if err != nil {
		return usage, nil, err
	}
	if usage.Reclaimable, err = a.images.Leftovers(); err != nil {
		return usage, nil, err
	}
	usage.TotalSize = usage.Reclaimable
	users := imageUsers(a.containers)
	seen := make(map[string]bool)               // layers, by digest
	for _, inUse := range []bool{true, false} { // a shared layer cannot be reclaimed
		for _, img := range images {
			if (len(users[img.ID]) > 0) != inUse {
				continue
			}
			for _, l := range img.Layers {
				if seen[l.Digest.String()] {
					continue
				}
				seen[l.Digest.String()] = true
				usage.TotalSize += l.Size
				if !inUse {
					usage.Reclaimable += l.Size
				}
			}
		}
	}
	shared := sharedSizes(images)
	for _, img := range images {
		s := imageSummary(img)
		s.Containers, s.SharedSize = int64(len(users[img.ID])), shared(img)
		usage.TotalCount++
		if s.Containers > 0 {
			usage.ActiveCount++
		}
		list = append(list, s)
	}
	if verbose {
		usage.Items = list
	}
	return usage, list, nil
}

// countVolumes counts the volumes. Volumes that no container uses can be reclaimed.
func (a usageAPI) countVolumes(ctx context.Context, verbose bool) (*volume.DiskUsage, *[]volume.Volume, error) {
	usage, list := &volume.DiskUsage{}, []volume.Volume{}
	volumes, err := a.volumes.ListVolumes()
	if err != nil {
		return usage, nil, err
	}
	users := make(map[string]int64)
	for _, c := range a.containers.Containers() {
		for _, m := range c.Mounts {
			users[m.Name]++
		}
	}
	for _, v := range volumes {
		size := a.volumes.TreeSize(ctx, v.Mountpoint)
		v.UsageData = &volume.UsageData{RefCount: users[v.Name], Size: size}
		usage.TotalCount++
		usage.TotalSize += size
		if users[v.Name] > 0 {
			usage.ActiveCount++
		} else {
			usage.Reclaimable += size
		}
		list = append(list, v)
	}
	if verbose {
		usage.Items = list
	}
	return usage, &list, nil
}

// FolderSize returns the size of a directory in bytes. It skips files that it cannot read.
func FolderSize(dir string) (size int64) {
	_ = filepath.WalkDir(dir, func(_ string, e fs.DirEntry, err error) error {
		if err != nil {
			return nil //nolint:nilerr // skip it
		}
		if info, err := e.Info(); err == nil && info.Mode().IsRegular() {
			size += info.Size()
		}
		return nil
	})
	return size
}

// countBuildCache counts the build cache. All of it can be removed.
func (a usageAPI) countBuildCache(verbose bool) (*build.DiskUsage, *[]build.CacheRecord, error) {
	usage := &build.DiskUsage{}
	list, err := a.builds.CacheUsage()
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
