package image

import (
	"archive/tar"
	"cmp"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path"
	"strings"
	"time"

	"github.com/moby/go-archive"
	"golang.org/x/sys/unix"
)

const (
	// xattrPrefix begins the PAX records with extended attributes.
	xattrPrefix = "SCHILY.xattr."
	// writebackStep is the number of bytes of a file after which the disk starts to write
	// them, so that the sync at the layer's end has less to wait for.
	writebackStep = 4 << 20
)

// errIrregular means that an extractor has stopped at an entry, and that its recipe has all
// bytes that it has read.
var errIrregular = errors.New("the layer cannot be unpacked with a recipe")

// An extractor unpacks a layer and writes its recipe. It never replaces a file nor follows a
// symbolic link, so the recipe's names stay right and no entry leads out of the directory.
// Builders write such layers. Others, and those with sparse files, are irregular: go-archive
// unpacks them, or explains their error.
type extractor struct {
	kind    Kind
	root    string
	source  io.Reader
	recipe  *recipeWriter
	left    *budget
	dirs    *dirPath
	targets *dirPath // of hard links
	buffer  []byte

	inFile bool      // the source is at the contents of a file
	lost   error     // why bytes of the source are neither in a file nor in the recipe
	times  []dirTime // set last, because new files change them
}

type dirTime struct {
	name  string
	times []unix.Timespec
}

// extract unpacks a tar archive in root, and adds it to a recipe.
func extract(source io.Reader, kind Kind, root string, recipe *recipeWriter) (err error) {
	e := &extractor{kind: kind, root: root, source: source, recipe: recipe, buffer: make([]byte, copyBuffer)}
	if e.left, err = newBudget(root); err != nil {
		return err
	}
	if e.dirs, err = openDirPath(root, true); err != nil {
		return err
	}
	defer e.dirs.close()
	if e.targets, err = openDirPath(root, false); err != nil {
		return err
	}
	defer e.targets.close()
	if err = e.entries(); err != nil && e.lost == nil {
		return fmt.Errorf("%w: %w", errIrregular, err)
	}
	return e.lost
}

// Read reads from the source, and adds what is not in a file to the recipe. A tar.Reader
// reads no more than it needs.
func (e *extractor) Read(b []byte) (int, error) {
	n, err := e.source.Read(b)
	if !e.inFile && e.lost == nil {
		e.lost = e.left.takeBytes(int64(n))
		if e.lost == nil {
			_, e.lost = e.recipe.Write(b[:n])
		}
	}
	return n, cmp.Or(e.lost, err)
}

func (e *extractor) entries() error {
	for in := tar.NewReader(e); ; {
		h, err := in.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return err
		}
		e.lost = cmp.Or(e.lost, e.left.take(h))
		if e.lost != nil {
			return e.lost
		}
		if err := e.entry(h, in); err != nil {
			return fmt.Errorf("%s: %w", h.Name, err)
		}
	}
	for _, f := range e.times {
		dir, base, err := e.dirs.parent(f.name)
		if err != nil {
			return err
		}
		if err := unix.UtimesNanoAt(dir, base, f.times, unix.AT_SYMLINK_NOFOLLOW); err != nil {
			return err
		}
	}
	_, err := io.Copy(io.Discard, e) // data after the last entry
	return err
}

func (e *extractor) entry(h *tar.Header, contents io.Reader) error {
	if isSparse(h) {
		return errors.New("sparse file")
	}
	if !prepareEntry(h, e.kind) {
		return nil
	}
	dir, base, err := e.dirs.parent(h.Name)
	if err != nil {
		return err
	}
	if e.kind != Copied && strings.HasPrefix(base, archive.WhiteoutPrefix) {
		return e.whiteout(dir, base, h)
	}
	symlink := h.Typeflag == tar.TypeSymlink
	switch h.Typeflag {
	case tar.TypeReg:
		err = e.file(dir, base, h.Name, contents)
	case tar.TypeDir:
		err = makeDir(dir, base)
		e.times = append(e.times, dirTime{h.Name, timesOf(h)})
	case tar.TypeSymlink:
		err = unix.Symlinkat(h.Linkname, dir, base)
	case tar.TypeLink:
		symlink, err = e.link(dir, base, h.Linkname)
	case tar.TypeFifo:
		err = unix.Mknodat(dir, base, unix.S_IFIFO, 0)
	default:
		err = fmt.Errorf("entry of type %q", h.Typeflag)
	}
	if err != nil {
		return err
	}
	return e.setAttributes(dir, base, h, symlink)
}

// prepareEntry adapts a header and cleans its name. It reports whether the entry is unpacked.
func prepareEntry(h *tar.Header, kind Kind) bool {
	if !adaptHeader(h, kind) || h.Typeflag == tar.TypeXGlobalHeader {
		return false
	}
	h.Name = path.Clean(strings.TrimLeft(h.Name, "/"))
	return h.Name != "."
}

func isSparse(h *tar.Header) bool {
	for key := range h.PAXRecords {
		if strings.HasPrefix(key, "GNU.sparse.") {
			return true
		}
	}
	return h.Typeflag == tar.TypeGNUSparse
}

// whiteout marks a file as deleted, or a directory as replaced, in the way of overlay mounts.
func (e *extractor) whiteout(dir int, base string, h *tar.Header) error {
	if base == archive.WhiteoutOpaqueDir {
		return unix.Lsetxattr(path.Join(e.root, path.Dir(h.Name)), "user.overlay.opaque", []byte("y"), 0)
	}
	base = strings.TrimPrefix(base, archive.WhiteoutPrefix)
	if err := unix.Mknodat(dir, base, unix.S_IFCHR, 0); err != nil {
		return err
	}
	return e.setOwner(dir, base, h)
}

// file writes a new regular file.
func (e *extractor) file(dir int, base, name string, contents io.Reader) error {
	fd, err := unix.Openat(dir, base, unix.O_WRONLY|unix.O_CREAT|unix.O_EXCL|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return err
	}
	f := os.NewFile(uintptr(fd), name)
	e.inFile = true
	var size, started int64
	for err == nil && e.lost == nil {
		var n int
		n, err = contents.Read(e.buffer)
		if n > 0 {
			_, e.lost = f.Write(e.buffer[:n])
		}
		size += int64(n)
		if size-started >= writebackStep {
			_ = unix.SyncFileRange(fd, started, size-started, unix.SYNC_FILE_RANGE_WRITE) // only a hint
			started = size
		}
	}
	e.inFile = false
	e.recipe.addFile(name, size)
	e.lost = cmp.Or(e.lost, f.Close())
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return cmp.Or(e.lost, err)
}

// makeDir creates a directory unless it exists.
func makeDir(dir int, base string) error {
	err := unix.Mkdirat(dir, base, 0o700)
	if errors.Is(err, unix.EEXIST) && typeOf(dir, base) == unix.S_IFDIR {
		return nil
	}
	return err
}

// typeOf returns the type bits of a file's mode, 0 if there is no such file.
func typeOf(dir int, base string) uint32 {
	var st unix.Stat_t
	_ = unix.Fstatat(dir, base, &st, unix.AT_SYMLINK_NOFOLLOW)
	return st.Mode & unix.S_IFMT
}

// link creates a hard link, and reports whether its target is a symbolic link.
func (e *extractor) link(dir int, base, target string) (symlink bool, err error) {
	from, name, err := e.targets.parent(path.Clean(strings.TrimLeft(target, "/")))
	if err != nil {
		return false, err
	}
	if err := unix.Linkat(from, name, dir, base, 0); err != nil {
		return false, err
	}
	t := typeOf(dir, base)
	return t == unix.S_IFLNK || t == 0, nil
}

// setAttributes sets the owner first, because that clears setuid bits and capabilities.
func (e *extractor) setAttributes(dir int, base string, h *tar.Header, symlink bool) error {
	if err := e.setOwner(dir, base, h); err != nil {
		return err
	}
	for key, value := range h.PAXRecords {
		if name, ok := strings.CutPrefix(key, xattrPrefix); ok {
			err := unix.Lsetxattr(path.Join(e.root, h.Name), name, []byte(value), 0)
			if err != nil && !errors.Is(err, unix.ENOTSUP) && !errors.Is(err, unix.EPERM) { // Docker ignores these too
				return err
			}
		}
	}
	if !symlink {
		if err := unix.Fchmodat(dir, base, uint32(h.Mode&0o7777), 0); err != nil {
			return err
		}
	}
	if h.Typeflag == tar.TypeDir || symlink && h.Typeflag == tar.TypeLink {
		return nil
	}
	return unix.UtimesNanoAt(dir, base, timesOf(h), unix.AT_SYMLINK_NOFOLLOW)
}

func (e *extractor) setOwner(dir int, base string, h *tar.Header) error {
	if e.kind != ManyUsers {
		return nil
	}
	return unix.Fchownat(dir, base, h.Uid, h.Gid, unix.AT_SYMLINK_NOFOLLOW)
}

// timesOf returns the times of access and modification. Those out of range become 1970.
func timesOf(h *tar.Header) []unix.Timespec {
	spec := func(t time.Time) unix.Timespec {
		if t.Before(time.Unix(0, 0)) || t.After(time.Unix(0, math.MaxInt64)) {
			return unix.Timespec{}
		}
		return unix.NsecToTimespec(t.UnixNano())
	}
	if h.AccessTime.After(h.ModTime) {
		return []unix.Timespec{spec(h.AccessTime), spec(h.ModTime)}
	}
	return []unix.Timespec{spec(h.ModTime), spec(h.ModTime)}
}
