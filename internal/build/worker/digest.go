package worker

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"
	"syscall"

	rootfs "github.com/containerd/continuity/fs"
	"github.com/tonistiigi/fsutil"
	fscopy "github.com/tonistiigi/fsutil/copy"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/image/owners"
)

// A Digest asks for the [Sum] of some files of a tree, as JSON.
type Digest struct {
	Tree     Tree
	Selector Selector
}

// A Selector names the files that a step takes from a tree.
type Selector struct {
	Path             string
	Wildcard         bool // Path is a pattern, which may match nothing
	Follow           bool // a symbolic link at the end of Path
	Include, Exclude []string
	Required         []string // paths that have to exist
}

// A Sum identifies files by their names, modes, owners and contents, and not by their times.
type Sum struct {
	Digest string
	Path   string // to which the selector's last match leads in its tree
}

// matches returns the paths that a selector names below root.
func (s Selector) matches(root string) ([]string, error) {
	// A final slash or dot matters to a copy.
	name := path.Join("/", s.Path)
	if name != "/" && strings.HasSuffix(s.Path, "/.") {
		name += "/."
	}
	if !s.Wildcard {
		return []string{name}, nil
	}
	matches, err := fscopy.ResolveWildcards(root, name, s.Follow)
	if errors.Is(err, fs.ErrNotExist) { // the directory of the pattern
		return nil, notFound(name)
	}
	return matches, err
}

func notFound(name string) error { return fmt.Errorf("%q: not found", path.Join("/", name)) }

// resolve returns the path on the machine of a file below root. No symbolic link leads out of root.
func resolve(root, name string, follow bool) (string, error) {
	name = path.Join("/", name)
	if follow || name == "/" {
		return rootfs.RootPath(root, name)
	}
	dir, err := rootfs.RootPath(root, path.Dir(name))
	return filepath.Join(dir, path.Base(name)), err
}

// Sum reads the selected files below root. Without withOwners all count as root's.
func (s Selector) Sum(root string, withOwners bool) (sum Sum, err error) {
	matches, err := s.matches(root)
	if err != nil {
		return sum, err
	}
	for _, name := range s.Required {
		if _, err := existing(root, name, false); err != nil {
			return sum, err
		}
	}
	h := hasher{all: sha256.New(), withOwners: withOwners, links: make(map[uint64]string), buffer: make([]byte, 64<<10)}
	for _, name := range matches {
		at, err := existing(root, name, s.Follow)
		if err != nil {
			return sum, err
		}
		if err := h.tree(at, name, s); err != nil {
			return sum, err
		}
		sum.Path = strings.TrimPrefix(at, root)
	}
	sum.Digest = hex.EncodeToString(h.all.Sum(nil))
	return sum, nil
}

// existing is resolve with an error for a missing file.
func existing(root, name string, follow bool) (string, error) {
	at, err := resolve(root, name, follow)
	if err == nil {
		_, err = os.Lstat(at)
	}
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR) {
		return "", notFound(name)
	}
	return at, err
}

type hasher struct {
	all        hash.Hash
	withOwners bool
	links      map[uint64]string // the first names of files with several
	buffer     []byte
}

// tree adds a file, or a directory with the files that the selector's patterns leave.
func (h *hasher) tree(at, name string, s Selector) error {
	info, err := h.file(at, name)
	if err != nil || !info.IsDir() {
		return err
	}
	add := func(below string, _ fs.DirEntry, err error) error {
		if err == nil {
			_, err = h.file(filepath.Join(at, below), path.Join(name, below))
		}
		return err
	}
	return fsutil.WalkDir(context.Background(), at, &fsutil.FilterOpt{IncludePatterns: s.Include, ExcludePatterns: s.Exclude}, add)
}

func (h *hasher) file(at, name string) (fs.FileInfo, error) {
	info, err := os.Lstat(at)
	if err != nil {
		return nil, err
	}
	st := info.Sys().(*syscall.Stat_t)
	fmt.Fprintf(h.all, "\n%q %o", name, st.Mode)
	if h.withOwners {
		fmt.Fprintf(h.all, " %d:%d %q %q", st.Uid, st.Gid, attribute(at, owners.Attribute), attribute(at, inode.Capabilities))
	}
	switch {
	case info.Mode().Type() == fs.ModeSymlink:
		target, err := os.Readlink(at)
		fmt.Fprintf(h.all, " %q", target)
		return info, err
	case !info.Mode().IsRegular():
		return info, nil
	case st.Nlink > 1:
		fmt.Fprintf(h.all, " %q", h.links[st.Ino])
		h.links[st.Ino] = name
	}
	f, err := os.Open(at)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	fmt.Fprintf(h.all, " %d ", info.Size())
	_, err = io.CopyBuffer(h.all, struct{ io.Reader }{f}, h.buffer) // the wrapper hides WriteTo, which would allocate
	return info, err
}

// attribute returns an extended attribute of a file, or nothing.
func attribute(at, name string) []byte {
	value := make([]byte, 64)
	n, _ := unix.Lgetxattr(at, name, value)
	return value[:max(n, 0)]
}
