package image

import (
	"errors"
	"io/fs"
	"strings"

	"golang.org/x/sys/unix"
)

// impliedMode is the mode of a directory for which a layer has no entry, as in go-archive.
const impliedMode = 0o755

// A dirPath opens directories below a root without following symbolic links. It keeps the
// directories of the last path open, because the next file of a layer is usually near.
type dirPath struct {
	create bool     // creates missing directories
	names  []string // of the open directories below the root
	fds    []int    // of the root and these directories
}

func openDirPath(root string, create bool) (*dirPath, error) {
	fd, err := unix.Open(root, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, &fs.PathError{Op: "open", Path: root, Err: err}
	}
	return &dirPath{create: create, fds: []int{fd}}, nil
}

// parent returns the directory of a file, and the file's name in it. The descriptor is valid
// until the next call.
func (p *dirPath) parent(name string) (dir int, base string, err error) {
	if !fs.ValidPath(strings.ToValidUTF8(name, "?")) || len(name) >= unix.PathMax {
		return -1, "", &fs.PathError{Op: "open", Path: name, Err: fs.ErrInvalid}
	}
	base = name
	for depth := 0; ; depth++ {
		dirPath, rest, more := strings.Cut(base, "/")
		if !more {
			return p.fds[depth], base, nil
		}
		base = rest
		if depth < len(p.names) && p.names[depth] == dirPath {
			continue
		}
		p.leave(depth)
		if err := p.enter(dirPath); err != nil {
			return -1, "", &fs.PathError{Op: "open", Path: name, Err: err}
		}
	}
}

// enter opens a directory in the deepest open one.
func (p *dirPath) enter(name string) error {
	const flags = unix.O_PATH | unix.O_DIRECTORY | unix.O_NOFOLLOW | unix.O_CLOEXEC
	dir := p.fds[len(p.names)]
	fd, err := unix.Openat(dir, name, flags, 0)
	if p.create && errors.Is(err, unix.ENOENT) {
		if err := errors.Join(unix.Mkdirat(dir, name, impliedMode), unix.Fchmodat(dir, name, impliedMode, 0)); err != nil {
			return err
		}
		fd, err = unix.Openat(dir, name, flags, 0)
	}
	if err == nil {
		p.names, p.fds = append(p.names, name), append(p.fds, fd)
	}
	return err
}

// leave closes the directories that are more than depth levels below the root.
func (p *dirPath) leave(depth int) {
	for _, fd := range p.fds[depth+1:] {
		_ = unix.Close(fd) // it was not written to
	}
	p.names, p.fds = p.names[:depth], p.fds[:depth+1]
}

func (p *dirPath) close() {
	p.leave(0)
	_ = unix.Close(p.fds[0])
}
