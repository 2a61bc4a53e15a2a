package test

import (
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/localswarm"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/host/localsock"
	"github.com/ovnd/ovnd/internal/image"
)

// openCache returns the directory of the image cache: in the user's cache directory or, without a usable one,
// among the temporary files. It warns if it passes over a directory that exists.
func openCache(warnings io.Writer) (string, error) {
	dir, temporary := localswarm.CacheDirs()
	if dir != "" {
		makePrivate(warnings, dir)
		if localsock.PrivateDir(dir) == nil {
			return dir, nil
		}
		if _, err := os.Lstat(dir); err == nil {
			fmt.Fprintf(warnings, "WARNING: the image cache %s is not used, because it is not a directory that only you can write to: remove it, or make it yours with mode 700\n", dir)
		}
	}
	if localsock.PrivateDir(temporary) != nil {
		return "", fmt.Errorf("cannot create the private directory %s for the image cache: set XDG_CACHE_HOME or TMPDIR to a directory of yours", temporary)
	}
	return temporary, nil
}

// makePrivate undoes what a restore or chmod -R has done to the modes of the user's own cache.
func makePrivate(warnings io.Writer, dir string) {
	info, err := os.Lstat(dir)
	if err != nil || !info.IsDir() || !statedir.IsOwn(dir) {
		return
	}
	mode := info.Mode().Perm()
	if mode == 0o700 || hasUntrustedWriters(dir, mode) || os.Chmod(dir, 0o700) != nil {
		return
	}
	fmt.Fprintf(warnings, "ovnd test: changed the mode of the image cache %s from %o to 700, so that only you can use it\n", dir, mode)
	_ = filepath.WalkDir(statedir.Images.In(dir), func(path string, e fs.DirEntry, err error) error { // the store reports what stays closed
		switch parent := filepath.Base(filepath.Dir(path)); {
		case err != nil, strings.HasPrefix(parent, "layers"), parent == "mounts": // unpacked files have their own modes
			return fs.SkipDir
		case e.IsDir():
			_ = os.Chmod(path, 0o700)
		case e.Type().IsRegular():
			_ = os.Chmod(path, 0o600)
		}
		return nil
	})
}

// hasUntrustedWriters reports whether other users could have put their images into dir. Users whom the umask lets write,
// as GitLab's 000 does, do not count: they could change the job's checkout too.
func hasUntrustedWriters(dir string, mode fs.FileMode) bool {
	umask := syscall.Umask(0o077)
	syscall.Umask(umask)
	dir, _ = filepath.EvalSymlinks(dir) // it exists
	for ; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		// No other user gets through a directory that only its owner may search, whatever the modes below it are.
		if info, err := os.Stat(dir); err == nil && info.Mode()&0o011 == 0 && statedir.IsOwn(dir) {
			return false
		}
	}
	return int(mode)&umask&0o022 != 0
}

// recoverCache removes the incomplete images of a cache and names them. It returns the directory for unpacked files.
func recoverCache(warnings io.Writer, cache string) (unpacked string, err error) {
	if own, _ := localswarm.CacheDirs(); cache != own {
		unpacked = cache // no runner saves the temporary one
	} else if unpacked, err = localswarm.UnpackedDir(cache); err != nil {
		return "", err
	} else if unpacked == cache {
		fmt.Fprintf(warnings, "ovnd test: images are unpacked inside the cache %s, where tar and rm may fail on them: set XDG_CACHE_HOME to a directory of yours on that file system\n", cache)
	}
	err = image.RecoverCache(statedir.Images.In(cache), statedir.Images.In(unpacked), localswarm.Users(), func(loss string) {
		fmt.Fprintln(warnings, "ovnd test: the image cache has lost", loss)
	})
	if err != nil { // the run may be one that prunes a full disk
		fmt.Fprintf(warnings, "WARNING: cannot check the image cache %s: %v: remove the cache if this warning persists\n", cache, err)
	}
	return unpacked, nil
}
