package build

import (
	"cmp"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/moby/buildkit/solver/pb"

	"github.com/ovnd/ovnd/internal/build/worker"
	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/image/buildcache"
	"github.com/ovnd/ovnd/internal/image/layers"
	"github.com/ovnd/ovnd/internal/model"
)

// A mount is a RUN --mount, with its source if it has one.
type mount struct {
	*pb.Mount
	source snapshot
	sum    worker.Sum
}

func (j *Job) sumMounts(o *operation, all []*pb.Mount) (mounts []mount, err error) {
	for _, m := range all {
		next := mount{Mount: m}
		hasSource := m.MountType == pb.MountType_BIND || m.MountType == pb.MountType_CACHE
		if hasSource && m.Input >= 0 {
			next.source = o.input(m.Input)
			if next.sum, err = j.sum(next.source, worker.Selector{Path: m.Selector, Follow: true}); err != nil {
				return nil, err
			}
		}
		mounts = append(mounts, next)
	}
	return mounts, nil
}

// addMounts gives a step its mounts. Call release after the step, also after an error.
func (j *Job) addMounts(step *Step, mounts []mount) (release func(), err error) {
	caches, release, err := j.openCaches(mounts)
	for _, m := range mounts {
		if err != nil {
			break
		}
		to := model.TaskMount{Target: m.Dest, ReadOnly: m.Readonly}
		switch m.MountType {
		case pb.MountType_SSH: // an optional one: the step has no agent
			continue
		case pb.MountType_SECRET:
			err = j.addSecretFile(step, m.Dest, m.SecretOpt)
			continue
		case pb.MountType_TMPFS:
			to.Type, to.Size, to.Exec = model.MountTmpfs, m.TmpfsOpt.GetSize(), true
		case pb.MountType_CACHE:
			to.Source = caches[m.cacheKey()]
		default:
			to.Source, err = j.addSource(step, m.source)
			to.Subpath = strings.TrimPrefix(m.sum.Path, "/")
		}
		if to.Type == model.MountTmpfs && m.Dest == "/dev/shm" {
			step.ShmSize = to.Size
		} else {
			step.Task.Mounts = append(step.Task.Mounts, to)
		}
	}
	return release, err
}

func (j *Job) addSecretFile(step *Step, target string, o *pb.SecretOpt) error {
	value, found, err := j.secret(o.GetID(), o.GetOptional())
	if found {
		step.Task.Files = append(step.Task.Files, model.TaskFile{Target: target, Data: value, Mode: fs.FileMode(o.GetMode()).Perm(), UID: int(o.GetUid()), GID: int(o.GetGid())})
	}
	return err
}

// addSource lets a step mount a snapshot as an overlay, so that its writes are discarded. It returns the mount point.
func (j *Job) addSource(step *Step, s snapshot) (root string, err error) {
	tree, err := j.treeOf(s)
	if err != nil {
		return "", err
	}
	stack := layers.Stack{Layers: tree.Layers, Volatile: true, Copy: j.copiesLayers()}
	if tree.Dir != "" {
		stack.Layers = []string{tree.Dir}
	}
	if stack.Dir, err = j.newDir(); err != nil {
		return "", err
	}
	step.Sources = append(step.Sources, stack)
	return stack.Root(), inode.MkdirAll(stack.Root())
}

// cacheKey tells cache mounts apart by their ID, and by their first files, which have their owner and mode.
func (m mount) cacheKey() string { return keyOf("mount", m.CacheOpt.GetID(), m.sum.Digest) }

// emptyCaches removes the files of cache mounts for --no-cache, once in a job. A mount that is in use keeps them.
func (j *Job) emptyCaches(mounts []mount) (err error) {
	for _, m := range mounts {
		if m.MountType != pb.MountType_CACHE {
			continue
		}
		empty, _ := j.emptied.LoadOrStore(m.cacheKey(), sync.OnceValue(func() error {
			_, err := j.builder.cache.Remove(buildcache.Entry{Key: m.cacheKey(), Mount: true}, j.builder.cfg.Store.RemoveTree)
			return err
		}))
		err = errors.Join(err, empty.(func() error)())
	}
	return err
}

// openCaches locks the cache mounts, and returns their directories by key. Each step locks them in the same order.
func (j *Job) openCaches(all []mount) (dirs map[string]string, release func(), err error) {
	mounts := slices.DeleteFunc(slices.Clone(all), func(m mount) bool { return m.MountType != pb.MountType_CACHE })
	slices.SortFunc(mounts, func(a, b mount) int {
		return cmp.Or(strings.Compare(a.cacheKey(), b.cacheKey()), cmp.Compare(b.CacheOpt.GetSharing(), a.CacheOpt.GetSharing()))
	})
	mounts = slices.CompactFunc(mounts, func(a, b mount) bool { return a.cacheKey() == b.cacheKey() })
	var releases []func()
	release = func() {
		for _, r := range releases {
			r()
		}
	}
	dirs = make(map[string]string)
	for _, m := range mounts {
		unlock, err := j.lockCache(m)
		if err != nil {
			return nil, release, err
		}
		dirs[m.cacheKey()] = j.builder.cache.MountDir(m.cacheKey())
		releases = append(releases, func() {
			_ = j.rememberCache(m) // else it keeps its earlier size
			unlock()
		})
	}
	return dirs, release, nil
}

// lockCache locks a cache mount, and creates it if it is new. A private one is locked too.
func (j *Job) lockCache(m mount) (unlock func(), err error) {
	c, key := j.builder.cache, m.cacheKey()
	for {
		_, err := os.Stat(c.MountDir(key))
		isNew := errors.Is(err, fs.ErrNotExist)
		if unlock, err = c.LockMount(j.ctx, key, isNew || m.CacheOpt.GetSharing() != pb.CacheSharingOpt_SHARED); err != nil {
			return nil, err
		}
		_, err = os.Stat(c.MountDir(key))
		if err == nil && !isNew {
			return unlock, nil
		}
		if isNew && err != nil {
			err = j.createCache(m, c.MountDir(key))
		}
		unlock()
		if isNew && err != nil {
			return nil, err
		}
	}
}

func (j *Job) createCache(m mount, dir string) error {
	if err := j.rememberCache(m); err != nil { // first, or a killed node would leave files that nothing removes
		return err
	}
	if m.Input < 0 {
		return inode.MkdirAll(dir)
	}
	tree, err := j.treeOf(m.source)
	if err != nil {
		return err
	}
	return j.work(worker.Request{Seed: &worker.Seed{Tree: tree, Path: m.sum.Path, To: dir}}, io.Discard)
}

// rememberCache records the size of a cache mount, as far as this process can see its files.
func (j *Job) rememberCache(m mount) error {
	e := buildcache.Entry{Key: m.cacheKey(), Description: "cache mount " + m.CacheOpt.GetID(), Created: time.Now().UTC(), Mount: true}
	_ = filepath.WalkDir(j.builder.cache.MountDir(e.Key), func(_ string, d fs.DirEntry, err error) error {
		if err != nil {
			return nil
		}
		if info, err := d.Info(); err == nil {
			e.Size += info.Size()
		}
		return nil
	})
	return j.remember(e)
}
