package users

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/sandbox/internal/seccomp"
)

// A call is a system call that a thread of the container is waiting in.
type call struct {
	notification
	abi      seccomp.ABI
	server   *Server
	held     bool  // the server is the thread's tracer: see hold
	answered bool  // see interrupt
	files    []int // closed after the answer
}

func (c *call) closeFiles() {
	for _, fd := range c.files {
		_ = unix.Close(fd) // nothing was written
	}
}

// keep closes a new descriptor after the answer.
func (c *call) keep(fd int, err error) (int, error) {
	if err == nil {
		c.files = append(c.files, fd)
	}
	return fd, err
}

// give installs a copy of a descriptor in the caller's process, and returns its number there. Of flags only O_CLOEXEC counts.
func (c *call) give(fd int, flags uint64) (int, error) {
	added, err := ioctl(c.server.listener, unix.SECCOMP_IOCTL_NOTIF_ADDFD, &addedFD{ID: c.ID, Source: uint32(fd), NewFDFlags: uint32(flags & unix.O_CLOEXEC)})
	if err != nil {
		return -1, cmp.Or(c.checkWaiting(), err)
	}
	return added, nil
}

// transfer copies between b and the caller's memory, by process_vm_readv(2) or process_vm_writev(2).
func (c *call) transfer(how func(int, []unix.Iovec, []unix.RemoteIovec, uint) (int, error), addr uint64, b []byte) error {
	if len(b) == 0 {
		return nil
	}
	local := []unix.Iovec{{Base: &b[0], Len: uint64(len(b))}}
	if n, err := how(int(c.PID), local, []unix.RemoteIovec{{Base: uintptr(addr), Len: len(b)}}, 0); err != nil || n != len(b) {
		return unix.EFAULT
	}
	return nil
}

func (c *call) read(addr uint64, b []byte) error { return c.transfer(unix.ProcessVMReadv, addr, b) }

func (c *call) write(addr uint64, b []byte) error {
	if err := c.hold(); err != nil {
		return err
	}
	return c.transfer(unix.ProcessVMWritev, addr, b)
}

// text reads a path from the caller's memory. No read crosses a page's end, since the next page may be missing.
func (c *call) text(addr uint64) (string, error) {
	const step = 512
	var text []byte
	for len(text) < unix.PathMax {
		piece := make([]byte, step-addr%step)
		if err := c.read(addr, piece); err != nil {
			return "", err
		}
		piece, _, ended := bytes.Cut(piece, []byte{0})
		text = append(text, piece...)
		if ended {
			return string(text), nil
		}
		addr += uint64(len(piece))
	}
	return "", unix.ENAMETOOLONG
}

// statusField returns the last word of a line of /proc/PID/status.
func statusField(pid uint32, name string, base int) (uint32, error) {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return 0, err
	}
	_, rest, _ := strings.Cut(string(status), "\n"+name+":")
	line, _, _ := strings.Cut(rest, "\n")
	n, err := strconv.ParseUint(line[strings.LastIndexByte(line, '\t')+1:], base, 32)
	return uint32(n), err
}

// A mapping is a line of /proc/PID/maps.
type mapping struct {
	start, end  uint64
	permissions string
	source      mappedFile
}

// A mappedFile is a part of a file. Its inode is 0 for anonymous memory.
type mappedFile struct {
	device              string
	inode, offset, size uint64
}

func (m mapping) has(addr uint64) bool { return m.start <= addr && addr < m.end }

func mappingsOf(pid uint32) (all []mapping) {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/maps", pid)) // the process may have ended
	for line := range strings.Lines(string(text)) {
		var m mapping
		if _, err := fmt.Sscanf(line, "%x-%x %s %x %s %d", &m.start, &m.end, &m.permissions, &m.source.offset, &m.source.device, &m.source.inode); err == nil {
			m.source.size = m.end - m.start
			all = append(all, m)
		}
	}
	return all
}

// A fileArg names a file as the calls that end in "at" do.
type fileArg struct {
	dir   int32
	addr  uint64 // of the path; 0: it is empty
	flags uint64 // AT_SYMLINK_NOFOLLOW, AT_EMPTY_PATH
}

func at(dir, addr, flags uint64) fileArg { return fileArg{int32(dir), addr, flags} }
func descriptor(fd uint64) fileArg       { return at(fd, 0, unix.AT_EMPTY_PATH) }

// A location is a path of the caller, relative to a directory that the server has opened.
type location struct {
	base    int
	path    string // empty: base itself
	resolve uint64
}

// locate reads a file's path, and opens the directory at which it begins.
func (c *call) locate(f fileArg) (l location, err error) {
	if f.addr != 0 {
		if l.path, err = c.text(f.addr); err != nil {
			return l, err
		}
	}
	if l.path == "" && f.flags&unix.AT_EMPTY_PATH == 0 {
		return l, unix.ENOENT
	}
	l.resolve = unix.RESOLVE_NO_MAGICLINKS
	base := "cwd"
	rest, ownFD := strings.CutPrefix(l.path, "/proc/self/fd/")
	number, rest, below := strings.Cut(rest, "/")
	follows := below || f.flags&unix.AT_SYMLINK_NOFOLLOW == 0
	switch {
	case ownFD && follows && number != "" && strings.Trim(number, "0123456789") == "": // as C libraries name open files
		base, l.path = "fd/"+number, strings.TrimLeft(rest, "/")
	case strings.HasPrefix(l.path, "/"):
		base = "root"
		l.resolve |= unix.RESOLVE_IN_ROOT
	case f.dir != unix.AT_FDCWD:
		base = "fd/" + strconv.Itoa(int(f.dir))
	}
	l.base, err = c.keep(unix.Open("/proc/"+strconv.Itoa(int(c.PID))+"/"+base, unix.O_PATH|unix.O_CLOEXEC, 0))
	if base != "root" && base != "cwd" && errors.Is(err, unix.ENOENT) {
		err = unix.EBADF
	}
	return l, cmp.Or(err, c.checkWaiting())
}

// open opens a location as a place.
func (c *call) open(l location, flags uint64) (int, error) {
	if l.path == "" {
		return l.base, nil
	}
	how := unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: l.resolve}
	if flags&unix.AT_SYMLINK_NOFOLLOW != 0 {
		how.Flags |= unix.O_NOFOLLOW
	}
	for {
		fd, err := c.keep(unix.Openat2(l.base, l.path, &how))
		if !errors.Is(err, unix.EAGAIN) && !errors.Is(err, unix.EINTR) { // a rename has disturbed it
			return fd, err
		}
	}
}

// followLinks returns where the symbolic links at the end of a location lead. No file need be there.
func (c *call) followLinks(l location) location {
	const maxLinks = 40 // as the kernel's
	for range maxLinks {
		link, err := c.open(l, unix.AT_SYMLINK_NOFOLLOW)
		if err != nil {
			break
		}
		target := make([]byte, unix.PathMax)
		n, err := unix.Readlinkat(link, "", target)
		if err != nil {
			break
		}
		if l, _ = l.split(); target[0] == '/' {
			root, _ := c.keep(unix.Open(fmt.Sprintf("/proc/%d/root", c.PID), unix.O_PATH|unix.O_CLOEXEC, 0)) // -1 fails next
			l = location{base: root, resolve: unix.RESOLVE_NO_MAGICLINKS | unix.RESOLVE_IN_ROOT}
		}
		l.path += string(target[:n])
	}
	return l
}

// split returns the directory of a location, and the last element of its path.
func (l location) split() (dir location, name string) {
	path := strings.TrimRight(l.path, "/")
	i := strings.LastIndexByte(path, '/')
	l.path = path[:i+1]
	return l, path[i+1:]
}

// A file is an open place with its status.
type file struct {
	fd int
	st unix.Stat_t
	at location
}

// find opens the file that a call names.
func (c *call) find(arg fileArg) (*file, error) {
	l, err := c.locate(arg)
	if err != nil {
		return nil, err
	}
	return c.findAt(l, arg.flags)
}

func (c *call) findAt(l location, flags uint64) (*file, error) {
	fd, err := c.open(l, flags)
	if err != nil {
		return nil, err
	}
	f := &file{fd: fd, at: l}
	return f, unix.Fstat(fd, &f.st)
}
