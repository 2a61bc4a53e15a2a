// Package layers mounts the unpacked layers of an image as an overlay or copies them, and finds files in them without a mount.
package layers

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/inode"
)

// opaque is the attribute of a directory that hides the directory's contents in lower layers.
const opaque = "user.overlay.opaque"

// Replacement is the attribute of a file that ovnd has put in place of a program of the image.
const Replacement = "user.ovnd.replacement"

// WhiteoutEscape precedes ".wh." in the layers that containers copy, on a file system that reserves such names.
const WhiteoutEscape = ".ovnd"

// A Stack is layers with a directory for their changes.
type Stack struct {
	Layers []string // the top one first
	Dir    string   // has the mount point and the changes
	// Volatile skips each fsync(2) of the changes. Dir cannot be mounted a second time.
	Volatile bool
	// Copy makes Root a copy of the layers, for a build on a file system without overlay mounts, such as the root of a
	// container. Upper then has all files, and Index tells which have changed.
	Copy bool
}

// Root returns the mount point.
func (s Stack) Root() string { return filepath.Join(s.Dir, "root") }

// Upper returns the directory with the changes.
func (s Stack) Upper() string {
	if s.Copy {
		return s.Root()
	}
	return filepath.Join(s.Dir, "upper")
}

// Mount mounts the overlay at Root. The caller must be root of its user and mount namespaces.
func (s Stack) Mount() error {
	if s.Copy {
		return s.mountCopy()
	}
	work, empty := filepath.Join(s.Dir, "work"), filepath.Join(s.Dir, "empty")
	for _, dir := range []string{s.Root(), s.Upper(), work, empty} {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return err
		}
	}
	dirs := append([]string{s.Upper(), work}, s.Layers...)
	if len(s.Layers) == 0 { // an image from scratch
		dirs = append(dirs, empty)
	}
	// Use descriptors: the option is limited to one page, and a path may contain
	// separators of options.
	paths := make([]string, len(dirs))
	for i, dir := range dirs {
		fd, err := unix.Open(dir, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
		if err != nil {
			return &fs.PathError{Op: "open", Path: dir, Err: err}
		}
		defer unix.Close(fd) //nolint:errcheck // only a place
		paths[i] = inode.Path(fd)
	}
	options := "userxattr,lowerdir=" + strings.Join(paths[2:], ":") + ",upperdir=" + paths[0] + ",workdir=" + paths[1]
	if s.Volatile {
		options += ",volatile"
	}
	if len(options) >= os.Getpagesize() {
		return fmt.Errorf("the image has %d layers, and Linux mounts about 230: join some steps of its Dockerfile", len(s.Layers))
	}
	if err := unix.Mount("overlay", s.Root(), "overlay", unix.MS_NODEV, options); err != nil {
		return fmt.Errorf("mount the image's layers: %w (this needs a state directory on a local disk)", err)
	}
	return nil
}

// Find returns the file that an overlay of layers has at a clean, absolute path, and its path on the machine. It follows
// no symbolic link, so info is nil for a path through one, as for a missing file.
func Find(layers []string, name string) (path string, info fs.FileInfo) {
	for element := range strings.SplitSeq(strings.TrimPrefix(name, "/"), "/") {
		if path, info, layers = lookUp(layers, element); info == nil {
			return "", nil
		}
	}
	return path, info
}

// lookUp returns an entry of a directory that is merged from dirs. If the entry is a directory, it is merged from merged.
func lookUp(dirs []string, name string) (path string, info fs.FileInfo, merged []string) {
	for _, dir := range dirs {
		here := filepath.Join(dir, name)
		found, err := os.Lstat(here)
		if err != nil {
			continue
		}
		if info == nil && !IsWhiteout(found) {
			path, info = here, found
		}
		if !found.IsDir() {
			break
		}
		merged = append(merged, here)
		if IsOpaque(here) {
			break
		}
	}
	return path, info, merged
}

// IsWhiteout reports whether a file of a layer marks a deleted file.
func IsWhiteout(info fs.FileInfo) bool {
	st, ok := info.Sys().(*syscall.Stat_t)
	return ok && info.Mode()&fs.ModeCharDevice != 0 && st.Rdev == 0
}

// IsOpaque reports whether a directory of a layer hides the same directory in lower layers.
func IsOpaque(dir string) bool {
	value := make([]byte, 1)
	n, err := unix.Lgetxattr(dir, opaque, value)
	return err == nil && n == 1 && value[0] == 'y'
}
