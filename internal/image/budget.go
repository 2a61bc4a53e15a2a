package image

import (
	"archive/tar"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// The largest layer that is unpacked.
const (
	maxLayerSize  = 256 << 30 // bytes
	maxLayerFiles = 4 << 20
)

// A budget is the disk space that a layer may still use. A small archive can unpack to any size.
type budget struct{ size, files int64 }

// newBudget returns the budget of a layer that is unpacked in dir: at most nine tenths of the free space there.
func newBudget(dir string) (*budget, error) {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return nil, &os.PathError{Op: "statfs", Path: dir, Err: err}
	}
	b := &budget{maxLayerSize, maxLayerFiles}
	b.size = min(b.size, int64(st.Bavail)*st.Bsize/10*9)
	if st.Files > 0 { // else there is no limit
		b.files = min(b.files, int64(st.Ffree)/10*9)
	}
	return b, nil
}

// take subtracts a file.
func (b *budget) take(h *tar.Header) error {
	b.files--
	if err := b.takeBytes(h.Size); err != nil {
		return fmt.Errorf("%s: %w", h.Name, err)
	}
	return nil
}

// takeBytes subtracts disk space.
func (b *budget) takeBytes(n int64) error {
	b.size -= max(n, 0)
	if b.size < 0 || b.files < 0 {
		return fmt.Errorf("the layer is too large: the limits are %d GiB, %d files, and nine tenths of the free disk space", maxLayerSize>>30, maxLayerFiles)
	}
	return nil
}
