// Package reserve keeps some disk space in a file, so that a node can still start and remove
// images when the disk is full or the user's quota is used up. Others call it a ballast file. The package also
// watches whether a disk can be written.
package reserve

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/statedir"
)

const (
	// size is the size of a full reserve in bytes. The start of a node needs about a tenth.
	size = 1 << 20
	// minSize is the smallest reserve that is worth keeping, in bytes.
	minSize = 64 << 10
	// startInodes is more than the number of files and sockets that a start creates, and spareInodes
	// the number that the reserve holds.
	startInodes = 16
	spareInodes = 3 * startInodes
)

// Release frees the reserve in dir, if there is one.
func Release(dir string) { _ = os.Remove(statedir.Reserve.In(dir)) }

// Fill makes the reserve in dir as large as it can, but takes at most half of the available
// space. It reports whether the reserve is full.
func Fill(dir string) (full bool) {
	f, err := os.OpenFile(statedir.Reserve.In(dir), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return false
	}
	defer f.Close()
	if info, err := f.Stat(); err == nil && info.Size() == size {
		return true
	}
	for n := int64(size); n >= minSize; n /= 2 {
		if allocate(f, 2*n) == nil {
			return f.Truncate(n) == nil && n == size
		}
	}
	_ = f.Truncate(0) // a failed allocation may have taken a part
	return false
}

// Hold gives a file n bytes of zeros, if the disk has them. The file is left alone if it has that size.
func Hold(path string, n int64) {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return
	}
	defer f.Close()
	if info, err := f.Stat(); err == nil && info.Size() < n && unix.Fallocate(int(f.Fd()), 0, 0, n) != nil {
		_ = f.Truncate(0) // a failed allocation may have taken a part
	}
}

// ReleaseInodes frees some of the inodes that a state directory holds, if its disk has too few for a start.
func ReleaseInodes(stateDir string) {
	if freeInodes(stateDir) >= startInodes {
		return
	}
	held, _ := statedir.ReserveInodes.Split(statedir.ReserveInodes.In(stateDir))
	for _, file := range held[max(len(held)-startInodes, 0):] {
		_ = os.Remove(file) // the start reports a lack
	}
}

// HoldInodes keeps inodes in empty files, unless the disk has few left.
func HoldInodes(stateDir string) {
	dir := statedir.ReserveInodes.In(stateDir)
	if freeInodes(stateDir) < 2*spareInodes || os.MkdirAll(dir, 0o700) != nil {
		return
	}
	held, _ := os.ReadDir(dir) // then it holds none
	for i := len(held); i < spareInodes; i++ {
		_ = unix.Mknod(filepath.Join(dir, fmt.Sprintf("%02d", i)), unix.S_IFREG|0o600, 0) // the node runs without
	}
}

func freeInodes(dir string) uint64 {
	var fs unix.Statfs_t
	if unix.Statfs(dir, &fs) != nil || fs.Files == 0 { // btrfs has no fixed number
		return math.MaxUint64
	}
	return fs.Ffree
}

// allocate gives a file n bytes of disk space. Unlike statfs it respects quotas.
func allocate(f *os.File, n int64) error {
	err := unix.Fallocate(int(f.Fd()), 0, 0, n)
	if !errors.Is(err, unix.EOPNOTSUPP) {
		return err
	}
	_, err = io.CopyN(io.NewOffsetWriter(f, 0), rand.Reader, n) // ZFS would compress zeros
	return errors.Join(err, f.Sync())
}
