package container

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/image/layers"
)

// copyLayers returns a copy of the layers as the root file system. A container that is
// started again finds its files there.
func (r *Root) copyLayers() (root string, err error) {
	root = filepath.Join(r.Dir, "copy")
	if _, err := os.Lstat(root); errors.Is(err, fs.ErrNotExist) {
		if err := r.copyOnce(root); err != nil {
			return "", fmt.Errorf("copy the image's layers: %w", err)
		}
	}
	if err := unix.Mount(root, root, "", unix.MS_BIND, ""); err != nil {
		return "", fmt.Errorf("mount the copy of the image's layers: %w", err)
	}
	return root, nil
}

// copyOnce creates a directory with all layers unless it exists.
func (r *Root) copyOnce(dir string) error {
	partial := dir + ".partial"
	if err := os.RemoveAll(partial); err != nil { // left by an interrupted start
		return err
	}
	if err := os.MkdirAll(partial, 0o755); err != nil {
		return err
	}
	if err := layers.CopyTo(partial, r.Layers, r.RealIDs); err != nil {
		return err
	}
	if r.NoSync || r.SingleUse {
		return os.Rename(partial, dir) //nolint:forbidigo // no start after a reboot uses this copy
	}
	if err := atomicfile.SyncFileSystem(r.Dir); err != nil {
		return err
	}
	return atomicfile.Rename(partial, dir)
}
