// Package reserve keeps some disk space in a file, so that a node can still start and remove
// images when the disk is full or the user's quota is used up. Others call it a ballast file.
package reserve

import (
	"crypto/rand"
	"errors"
	"io"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

const (
	// fileName is the name of the reserve in its directory.
	fileName = "reserve"
	// size is the size of a full reserve in bytes. The start of a node needs about a tenth.
	size = 1 << 20
	// minSize is the smallest reserve that is worth keeping, in bytes.
	minSize = 64 << 10
)

// IsDiskFull reports whether err is due to a full disk or quota.
func IsDiskFull(err error) bool { return errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) }

// Release frees the reserve in dir, if there is one.
func Release(dir string) { _ = os.Remove(filepath.Join(dir, fileName)) }

// Fill makes the reserve in dir as large as it can, but takes at most half of the available
// space. It reports whether the reserve is full.
func Fill(dir string) (full bool) {
	f, err := os.OpenFile(filepath.Join(dir, fileName), os.O_WRONLY|os.O_CREATE, 0o600)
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

// allocate gives a file n bytes of disk space. Unlike statfs it respects quotas.
func allocate(f *os.File, n int64) error {
	err := unix.Fallocate(int(f.Fd()), 0, 0, n)
	if !errors.Is(err, unix.EOPNOTSUPP) {
		return err
	}
	_, err = io.CopyN(io.NewOffsetWriter(f, 0), rand.Reader, n) // ZFS would compress zeros
	return errors.Join(err, f.Sync())
}
