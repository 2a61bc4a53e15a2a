package mirror

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// A changer changes a tree at random. Few names make types collide. Many changes fail, which does no harm.
type changer struct {
	*rand.Rand
	dir string
}

func (c changer) path() string {
	path := c.dir
	for range 1 + c.IntN(5)/2 {
		path = filepath.Join(path, []string{"a", "a.b", "b", "c\n", "\xff\xff"}[c.IntN(5)])
	}
	return path
}

// offset is often at the edge of a page.
func (c changer) offset() int64 { return int64(c.IntN(24)*pageSize + c.IntN(2)*c.IntN(pageSize)) }

func (c changer) write(path string) {
	info, err := os.Lstat(path)
	if err == nil && !info.Mode().IsRegular() {
		return
	}
	writeTo(path, c.offset()*int64(c.IntN(2)), bytes.Repeat([]byte{byte(c.IntN(3))}, int(c.offset())))
	if err == nil && c.IntN(2) == 0 { // hide the change
		os.Truncate(path, info.Size())
		os.Chtimes(path, time.Time{}, info.ModTime())
	}
}

func (c changer) punch(path string) {
	if fd, err := unix.Open(path, unix.O_WRONLY|unix.O_NONBLOCK, 0); err == nil {
		unix.Fallocate(fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, c.offset(), c.offset())
		unix.Close(fd)
	}
}

// acl returns an ACL in the format of linux/posix_acl_xattr.h.
func (c changer) acl() []byte {
	value := binary.LittleEndian.AppendUint32(nil, 2)
	for _, tag := range []uint32{0x01, 0x02, 0x04, 0x10, 0x20} {
		value = binary.LittleEndian.AppendUint32(value, tag|(7-c.Uint32N(tag)%8)<<16)
		value = binary.LittleEndian.AppendUint32(value, uint32(os.Getuid()))
	}
	return value
}

func (c changer) change() {
	path := c.path()
	attribute := []string{"user.a", "user.b", inode.AccessACL, inode.DefaultACL}[c.IntN(4)]
	changes := []func(){
		func() { c.write(path) },
		func() { c.write(path) },
		func() { c.write(path) },
		func() { c.punch(path) },
		func() { os.Truncate(path, c.offset()) },
		func() { os.MkdirAll(path, 0o755) },
		func() {
			if inode.Exists(path) { // else RemoveAll may open a FIFO
				os.RemoveAll(path)
			}
		},
		func() { unix.Rename(path, c.path()) },
		func() { unix.Renameat2(unix.AT_FDCWD, path, unix.AT_FDCWD, c.path(), unix.RENAME_EXCHANGE) },
		func() { os.Link(c.path(), path) },
		func() { os.Link(c.path(), path) },
		func() { os.Symlink("missing/"+strconv.Itoa(c.IntN(2)), path) },
		func() { unix.Mknod(path, []uint32{unix.S_IFIFO, unix.S_IFSOCK}[c.IntN(2)]|0o700, 0) },
		func() { unix.Chmod(path, c.Uint32N(0o10000)|0o700) },
		func() { os.Lchown(path, c.IntN(2), c.IntN(2)) },
		func() { unix.Setxattr(path, attribute, c.acl(), 0) },
		func() { unix.Setxattr(path, attribute, c.acl(), 0) },
		func() { unix.Removexattr(path, attribute) },
		func() { inode.SetTimes(unix.AT_FDCWD, path, time.Now(), time.Unix(c.Int64N(1<<31)-1e6, c.Int64N(1e9))) },
	}
	changes[c.IntN(len(changes))]()
}

// changeData may change a byte of a file, and nothing else.
func (c changer) changeData() {
	path := c.path()
	if info, err := os.Lstat(path); err == nil && info.Mode().IsRegular() && info.Size() > 0 {
		writeTo(path, c.Int64N(info.Size()), []byte("x"))
		os.Chtimes(path, time.Time{}, info.ModTime())
	}
}

func (c changer) changeSome() {
	for range c.IntN(40) {
		c.change()
	}
}

// interrupt runs a pass whose stream breaks, and then damages the copy as a power cut may.
func (c changer) interrupt(p *pair) {
	left := c.IntN(1 << c.IntN(18))
	p.edit = func(to io.Writer) io.Writer {
		return writerFunc(func(b []byte) (int, error) {
			n, err := to.Write(b[:min(len(b), left)])
			if left -= n; n < len(b) {
				err = errors.New("cut")
			}
			return n, err
		})
	}
	if _, _, err := p.try(); err != nil {
		changer{c.Rand, p.copied()}.changeSome()
	}
	p.edit = nil
}

// race runs a pass while the original changes.
func (c changer) race(p *pair) {
	var changing sync.WaitGroup
	changing.Go(func() { c.changeSome(); c.changeSome() })
	_, _, err := p.try()
	changing.Wait()
	must(p.t, err)
}

func TestRandomChanges(t *testing.T) { randomChanges(t, 0, 3) }

func TestMoreRandomChanges(t *testing.T) {
	tier.Full(t)
	randomChanges(t, 3, 100)
}

func randomChanges(t *testing.T, first, end uint64) {
	set(t, &racyWindow, tick)
	set(t, &maxNames, 2)
	set(t, &minStashed, 1)
	set(t, &maxLinkBytes, 200)
	base, _ := strconv.ParseUint(os.Getenv("OVND_SEED"), 10, 32)
	for seed := base + first; seed < base+end; seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			p := newPair(t, t.TempDir())
			p.durable = seed%4 == 3
			c := changer{rand.New(rand.NewPCG(seed, 0)), p.data}
			for range 20 {
				c.round(p)
			}
		})
	}
}

func (c changer) round(p *pair) {
	c.changeSome()
	switch c.IntN(4) {
	case 0:
		c.interrupt(p)
	case 1:
		c.race(p)
	case 2: // the files get stamps
		filepath.Walk(p.data, func(path string, info os.FileInfo, _ error) error {
			if fd, err := unix.Open(path, unix.O_NONBLOCK|unix.O_NOFOLLOW, 0); err == nil {
				startWriteback(fd)
				unix.Close(fd)
			}
			return nil
		})
		time.Sleep(tick)
	}
	_, fingerprint := p.pass()
	matches := func() bool {
		ok, err := Matches(p.from, "db", fingerprint, new(Meter))
		must(p.t, err)
		return ok
	}
	before := describe(p.t, p.data)
	if !matches() {
		p.t.Fatal("the original does not match its fingerprint")
	}
	if c.changeData(); describe(p.t, p.data) != before && matches() {
		p.t.Fatalf("the fingerprint has not changed from\n%s\nto\n%s", before, describe(p.t, p.data))
	}
}
