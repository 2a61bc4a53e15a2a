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

	"github.com/ovnd/ovnd/internal/image/layers"
	"github.com/ovnd/ovnd/internal/image/tarfile"
)

const (
	// xattrPrefix begins the PAX records with extended attributes.
	xattrPrefix = tarfile.AttributeRecord
	// writebackStep is the number of bytes of a file after which the disk starts to write
	// them, so that the sync at the layer's end has less to wait for.
	writebackStep = 4 << 20
)

// errIrregular means that an extractor has stopped at an entry, and that its recipe has all
// bytes that it has read.
var errIrregular = errors.New("the layer cannot be unpacked with a recipe")

// An extractor unpacks a layer and writes its recipe. It never replaces a file nor follows a symbolic link, so the recipe's
// names stay right and no entry leads out of the directory. Builders write such layers. All other layers, and layers with
// sparse files, are irregular: go-archive unpacks them, or explains their error.
type extractor struct {
	files   tarfile.Extractor
	kind    Kind
	root    string
	source  io.Reader
	recipe  *recipeWriter
	left    *budget
	dirs    *dirPath
	targets *dirPath // of earlier entries
	buffer  []byte
	escape  func(*tar.Header)

	inFile bool  // the source is at the contents of a file
	lost   error // why bytes of the source are neither in a file nor in the recipe
}

// extract unpacks a tar archive in root, and adds it to a recipe.
func extract(source io.Reader, kind Kind, root string, recipe *recipeWriter) (err error) {
	e := &extractor{kind: kind, root: root, source: source, recipe: recipe, buffer: make([]byte, copyBuffer)}
	e.escape = whiteoutEscaper(kind, root)
	e.files = tarfile.Extractor{
		Find: e.find, KeepOwner: kind != ManyUsers, LinkMetadata: true,
		OwnerFailed: func(_ *tar.Header, err error) error { return err }, AttributeFailed: attributeFailed,
	}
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

// Read reads from the source, and adds all bytes but the files' contents to the recipe. A tar.Reader reads no more than it
// needs.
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
	if err := e.files.Finish(); err != nil {
		return err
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
	e.escape(h)
	dir, base, err := e.dirs.parent(h.Name)
	if err != nil {
		return err
	}
	if e.kind != Copied && strings.HasPrefix(base, archive.WhiteoutPrefix) {
		return e.whiteout(dir, base, h)
	}
	adaptTimes(h)
	err = e.files.Create(dir, base, h, func(f *os.File) error { return e.fill(f, contents) })
	if failed, ok := errors.AsType[*os.PathError](err); ok && failed.Op == "close" {
		e.lost = cmp.Or(e.lost, err) // NFS reports a full disk so late
	}
	return err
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
	return e.files.SetOwner(dir, base, h)
}

// whiteoutEscaper returns a function that renames whiteouts if the empty directory root refuses their names. fuse-overlayfs
// reserves these names. On other file systems the names stay, because stored layers have them.
func whiteoutEscaper(kind Kind, root string) func(*tar.Header) {
	probe := path.Join(root, archive.WhiteoutPrefix+"probe")
	if kind != Copied || os.Mkdir(probe, 0o700) == nil && os.Remove(probe) == nil {
		return func(*tar.Header) {}
	}
	return func(h *tar.Header) {
		h.Name = escapeWhiteouts(h.Name)
		if h.Typeflag == tar.TypeLink {
			h.Linkname = escapeWhiteouts(h.Linkname)
		}
	}
}

func escapeWhiteouts(name string) string {
	return strings.ReplaceAll("/"+name, "/"+archive.WhiteoutPrefix, "/"+layers.WhiteoutEscape+archive.WhiteoutPrefix)[1:]
}

// fill writes the contents of a file, and adds the file to the recipe.
func (e *extractor) fill(f *os.File, contents io.Reader) (err error) {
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
			_ = unix.SyncFileRange(int(f.Fd()), started, size-started, unix.SYNC_FILE_RANGE_WRITE) // only a hint
			started = size
		}
	}
	e.inFile = false
	e.recipe.addFile(f.Name(), size)
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return cmp.Or(e.lost, err)
}

// find implements [tarfile.Extractor.Find].
func (e *extractor) find(name string, use func(dir int, base string) error) error {
	dir, base, err := e.targets.parent(path.Clean(strings.TrimLeft(name, "/")))
	if err != nil {
		return err
	}
	return use(dir, base)
}

// attributeFailed ignores the errors that Docker ignores.
func attributeFailed(_ *tar.Header, _ string, err error) error {
	if errors.Is(err, unix.ENOTSUP) || errors.Is(err, unix.EPERM) {
		return nil
	}
	return err
}

// adaptTimes follows go-archive: no access precedes the modification, and times out of range become 1970.
func adaptTimes(h *tar.Header) {
	if h.AccessTime.Before(h.ModTime) {
		h.AccessTime = h.ModTime
	}
	for _, t := range []*time.Time{&h.AccessTime, &h.ModTime} {
		if t.Before(time.Unix(0, 0)) || t.After(time.Unix(0, math.MaxInt64)) {
			*t = time.Unix(0, 0)
		}
	}
}
