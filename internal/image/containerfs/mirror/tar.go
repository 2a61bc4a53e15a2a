package mirror

import (
	"archive/tar"
	"bufio"
	"cmp"
	"errors"
	"io"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/image/tarfile"
)

const (
	// omittedRecord is the PAX record of a directory that names its sockets and devices, which tar streams lack.
	omittedRecord = "comment"
	// maxOmitted limits the names in that record.
	maxOmitted = 100
)

// tarKinds has the kinds of entries that a tar stream can have.
var tarKinds = map[uint32]byte{
	unix.S_IFREG: tar.TypeReg, unix.S_IFDIR: tar.TypeDir, unix.S_IFLNK: tar.TypeSymlink, unix.S_IFIFO: tar.TypeFifo, hardLink: tar.TypeLink,
}

// WriteTar writes the directory name of root as a tar stream, whose names begin with as. After an error the stream
// lacks its end.
func WriteTar(root int, name, as string, to io.Writer) error {
	out := bufio.NewWriterSize(to, bufferSize)
	w := tarfile.NewWriter(out)
	if err := walk(root, name, as, func(f *file) error { return addToTar(w, f) }); err != nil {
		return err
	}
	return cmp.Or(w.Close(), out.Flush())
}

// addToTar writes a regular file with its initial size, even if it changes meanwhile.
func addToTar(w *tarfile.Writer, f *file) error {
	if _, ok := tarKinds[f.stat.Mode&unix.S_IFMT]; !ok {
		return nil
	}
	if err := f.open(); err != nil {
		return err
	}
	h := tarHeader(f)
	if f.kind() != unix.S_IFREG && f.kind() != unix.S_IFDIR {
		return w.Add(h, nil)
	}
	return withFile(f.fd, func(content *os.File) (err error) {
		if f.kind() == unix.S_IFREG {
			h.Extents, err = inode.Extents(content, f.size)
		} else if omitted := specialFiles(content); omitted != "" {
			h.PAXRecords[omittedRecord] = omitted
		}
		if err != nil {
			return err
		}
		return w.Add(h, io.MultiReader(inode.Data(content, h.Extents), zeros{}))
	})
}

func tarHeader(f *file) *tarfile.Header {
	var own entry // a hard link has the fields of its file, as tar's own have
	own.setStat(&f.stat)
	h := &tarfile.Header{
		Name: f.path, Typeflag: tarKinds[f.kind()], Linkname: f.target, Size: f.size, Mode: int64(own.mode & 0o7777),
		Uid: int(own.uid), Gid: int(own.gid), ModTime: own.modified, AccessTime: own.accessed, PAXRecords: tarfile.AttributeRecords(f.attributes),
	}
	if f.kind() == unix.S_IFDIR {
		h.Name += "/"
	}
	return h
}

// withFile calls use with a duplicate of fd.
func withFile(fd int, use func(*os.File) error) error {
	duplicate, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return os.NewSyscallError("fcntl", err)
	}
	f := os.NewFile(uintptr(duplicate), inode.Path(duplicate))
	return cmp.Or(use(f), f.Close())
}

// specialFiles returns the names of the first sockets and devices, with slashes between them.
func specialFiles(dir *os.File) string {
	var names []string
	for len(names) < maxOmitted {
		entries, err := dir.ReadDir(maxOmitted)
		for _, e := range entries {
			if e.Type()&(fs.ModeSocket|fs.ModeDevice) != 0 {
				names = append(names, e.Name())
			}
		}
		if err != nil { // the walk reports it
			break
		}
	}
	slices.Sort(names)
	return strings.Join(names[:min(len(names), maxOmitted)], "/")
}

type zeros struct{}

func (zeros) Read(p []byte) (int, error) {
	clear(p)
	return len(p), nil
}

// ReadTar unpacks streams of WriteTar into the empty directory root, without a sync. It returns a line for each kind of
// thing that files have not got back. With headroom it leaves the space free that [CheckRoom] describes.
func ReadTar(root int, from io.Reader, headroom bool, m *Meter) ([]string, error) {
	lost := make(losses)
	t := newTree(root, lost.add, closeFD)
	defer t.abandon()
	space := spaceGuard{dir: root}
	for in := tarfile.NewReader(bufio.NewReaderSize(from, bufferSize)); ; m.files.Add(1) {
		h, err := in.Next()
		if errors.Is(err, io.EOF) {
			err = t.leave(0)
			return lost.describe(), err
		}
		if err == nil && headroom {
			err = space.take(pageSize + h.DataSize())
		}
		if err == nil {
			err = inFile(h.Name, t.putTar(h, meteredReader{in, m}))
		}
		if err != nil {
			return nil, cut(err)
		}
	}
}

type meteredReader struct {
	from  io.Reader
	meter *Meter
}

func (r meteredReader) Read(p []byte) (int, error) {
	n, err := r.from.Read(p)
	r.meter.sent.Add(int64(n))
	return n, err
}

func (t *tree) putTar(h *tarfile.Header, content io.Reader) error {
	e, name := entryOfTar(h), strings.TrimSuffix(h.Name, "/")
	if at, err := t.seek(e); err != nil || at != name {
		return cmp.Or(err, errors.New("it does not follow its directory in the archive"))
	}
	switch e.kind() {
	case 0:
		return t.lose(lostSpecial, name)
	case unix.S_IFREG:
		fd, err := t.openFile(e, true)
		if err != nil {
			return err
		}
		err = withFile(fd, func(f *os.File) error { return inode.Fill(f, h.Size, h.Extents, content) })
		return cmp.Or(err, t.finish(fd, e, true))
	}
	for omitted := range strings.FieldsFuncSeq(h.PAXRecords[omittedRecord], func(r rune) bool { return r == '/' }) {
		_ = t.lose(lostSpecial, join(name, omitted)) // ReadTar accepts losses
	}
	return t.put(opCreate, e)
}

// entryOfTar returns an entry of kind 0 for a type that is not in tarKinds.
func entryOfTar(h *tarfile.Header) *entry {
	name := strings.TrimSuffix(h.Name, "/")
	e := &entry{
		depth: strings.Count(name, "/"), name: path.Base(name), mode: uint32(h.Mode & 0o7777), target: h.Linkname,
		uid: uint32(h.Uid), gid: uint32(h.Gid), modified: h.ModTime, accessed: cmp.Or(h.AccessTime, h.ModTime), attributes: tarfile.Attributes(&h.Header),
	}
	for kind, flag := range tarKinds {
		if flag == h.Typeflag {
			e.mode |= kind
		}
	}
	return e
}
