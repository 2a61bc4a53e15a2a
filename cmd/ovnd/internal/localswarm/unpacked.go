//go:build linux

package localswarm

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/host/localsock"
	"github.com/ovnd/ovnd/internal/image"
)

const (
	// TestPrefix begins the names of the directories of a run of `ovnd test`.
	TestPrefix = statedir.RunPrefix
	// cacheLink leads from a directory of UnpackedDir to its cache.
	cacheLink = "cache"
)

// unpackedParents returns the directories in which [UnpackedDir] may be, the best first. That is the one farthest above
// the cache, because runners archive and delete whole workspaces. The default cache's stay in the home.
func unpackedParents(cache string) (parents []string) {
	name, home := statedir.UnpackedPrefix+strconv.Itoa(os.Geteuid()), resolve(os.Getenv("HOME"))
	aboveHome := false
	for dir := filepath.Dir(resolve(cache)); dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if git := filepath.Join(dir, ".git"); statedir.IsOwn(git) { // git clean would fail on them in the work tree
			parents = append([]string{filepath.Join(git, name), filepath.Join(dir, name)}, parents...)
		} else if !aboveHome {
			parents = append([]string{filepath.Join(dir, name)}, parents...)
		}
		aboveHome = aboveHome || dir == home && os.Getenv("XDG_CACHE_HOME") == ""
	}
	return parents
}

// resolve follows the symbolic links in the existing part of a path.
func resolve(path string) string {
	resolved, err := filepath.EvalSymlinks(path)
	if err == nil || path == filepath.Dir(path) {
		return resolved
	}
	return filepath.Join(resolve(filepath.Dir(path)), filepath.Base(path))
}

// UnpackedDir returns the directory for the unpacked layers of an image cache, and for the files of containers, on which
// tar and rm would fail. It is on the cache's file system, which the user has chosen for its space or its overlay
// mounts. If the user can write nowhere else there, it is the cache itself.
func UnpackedDir(cache string) (string, error) {
	removeAbandoned(cache, TestPrefix) // of 0.10 and earlier
	for _, parent := range unpackedParents(cache) {
		if device(filepath.Dir(parent)) != device(cache) {
			continue
		}
		_ = os.Mkdir(parent, 0o700) // it may exist, or be forbidden
		if info, err := os.Lstat(parent); err == nil && info.IsDir() && localsock.PrivateDir(parent) == nil {
			return openUnpacked(parent, cache)
		}
	}
	return cache, nil
}

func device(path string) uint64 {
	var st unix.Stat_t
	_ = unix.Stat(path, &st) // no device has the number 0
	return st.Dev
}

func openUnpacked(parent, cache string) (string, error) {
	lock, err := os.Open(parent)
	if err != nil {
		return "", err
	}
	defer lock.Close()
	_ = unix.Flock(int(lock.Fd()), unix.LOCK_EX) // against another run's removeOrphans; NFS may refuse it
	inode.StopInheritance(parent)
	removeOrphans(parent)
	dir, link := unpackedIn(parent, cache)
	if err = os.MkdirAll(dir, 0o700); err == nil {
		err = os.Symlink(link, filepath.Join(dir, cacheLink))
	}
	if err != nil && !errors.Is(err, fs.ErrExist) {
		return "", fmt.Errorf("create a directory for unpacked images: %w", err)
	}
	return dir, nil
}

// unpackedIn returns a cache's directory in parent, and the target of its link. Both use the relative path, because
// containers may mount one volume at different paths.
func unpackedIn(parent, cache string) (dir, link string) {
	relative, _ := filepath.Rel(parent, resolve(cache)) // both are absolute
	return filepath.Join(parent, fmt.Sprintf("%x", sha256.Sum256([]byte(relative)))), filepath.Join("..", relative)
}

func hasCache(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, cacheLink))
	return !errors.Is(err, fs.ErrNotExist)
}

// StoredUnpacked returns the directories that `ovnd uninstall` removes with a cache; some may be missing. A whole
// parent is among them only if no other job's cache needs it.
func StoredUnpacked(cache string) (dirs []string) {
	for _, parent := range unpackedParents(cache) {
		dir, _ := unpackedIn(parent, cache)
		all, _ := statedir.Unpacked.Split(parent)
		isShared := slices.ContainsFunc(all, func(other string) bool { return other != dir && (hasCache(other) || statedir.HasRun(other)) })
		if !isShared && (slices.Contains(all, dir) || filepath.Dir(parent) == resolve(os.Getenv("HOME"))) {
			dir = parent
		}
		dirs = append(dirs, dir)
	}
	return dirs
}

// IsCacheInUse reports whether a run of `ovnd test` uses one of [CacheDirs].
func IsCacheInUse() bool {
	own, temporary := CacheDirs()
	for _, cache := range []string{own, temporary} {
		hasRun := func(parent string) bool {
			dir, _ := unpackedIn(parent, cache)
			return statedir.HasRun(dir)
		}
		// The mark is all that shows of a run in another container.
		if cache != "" && (statedir.IsInUse(statedir.Images.In(cache), 0) || statedir.HasRun(cache) || slices.ContainsFunc(unpackedParents(cache), hasRun)) {
			return true
		}
	}
	return false
}

// IsTestNode reports whether a state directory is that of a node of `ovnd test`, whose run lasts.
func IsTestNode(stateDir string) bool {
	run := filepath.Dir(stateDir)
	return strings.HasPrefix(filepath.Base(run), TestPrefix) && statedir.IsRun(run)
}

// removeOrphans removes the layers of deleted caches, unless a run still uses them. The next call repeats what fails.
func removeOrphans(parent string) {
	const suffix = ".removed" // so that no run gets a part of a layer
	entries, _ := os.ReadDir(parent)
	for _, e := range entries {
		dir := filepath.Join(parent, e.Name())
		removed := strings.TrimSuffix(dir, suffix) + suffix
		if dir != removed && hasCache(dir) || !statedir.Unpacked.Owns(parent, dir) {
			continue
		}
		removeAbandoned(dir, TestPrefix)
		if runs, _ := fs.Glob(os.DirFS(dir), TestPrefix+"*/"+ownerFile); len(runs) == 0 {
			_ = atomicfile.RemoveDir(dir, removed, func(path string) error { return image.RemoveTreeOf(Users(), path) })
		}
	}
}
