package image

import (
	"archive/tar"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/image/owners"
	"github.com/ovnd/ovnd/internal/image/tarfile"
)

// ownersMark is an attribute of a layer's directory. It says that the files have their recorded owners, which
// 0.6 and earlier did not record, nor 0.10 for Copied.
const ownersMark = "user.ovnd.has-owners"

// markOwners ignores a file system without attributes, which mounts no overlays either.
func markOwners(dir string) error {
	if err := unix.Setxattr(dir, ownersMark, nil, 0); !errors.Is(err, unix.ENOTSUP) {
		return os.NewSyscallError("setxattr", err)
	}
	return nil
}

// restoreOwners records the owners of a layer that an earlier version has unpacked, or that a copy has stripped of its
// attributes. Containers may be using it. After a failure, as of a full disk, its files count as root's until the next
// attempt. A layer without a recipe is unpacked again, because Check cannot tell what else it has lost.
func (s *Store) restoreOwners(ctx context.Context, blob, diff v1.Hash) error {
	kind, _ := s.Kind()
	dir := s.layerPath(kind, diff)
	switch _, err := unix.Getxattr(dir, ownersMark, nil); {
	case !errors.Is(err, unix.ENODATA):
		return nil
	case !s.hasRecipe(kind, diff):
		return s.unpackAgain(ctx, blob, diff)
	case kind != ManyUsers:
		_ = child{kind: kind}.run(ctx, taskAddOwners, dir, s.recipePath(kind, diff))
	}
	return ctx.Err()
}

// addOwners records the owners of the files in dir, which it takes from a recipe.
func addOwners(dir, recipe string) error {
	records, file, err := openRecipe(recipe)
	if err != nil {
		return err
	}
	defer file.Close()
	dirs, err := openDirPath(dir, false)
	if err != nil {
		return err
	}
	defer dirs.close()
	for in := tar.NewReader(&headerReader{records: records}); ; {
		h, err := in.Next()
		if errors.Is(err, io.EOF) {
			return markOwners(dir)
		}
		if err != nil {
			return err
		}
		if err := addOwner(dirs, h); err != nil {
			return fmt.Errorf("%s: %w", h.Name, err)
		}
	}
}

func addOwner(dirs *dirPath, h *tar.Header) error {
	owner := tarfile.Owner(h)
	if owner == owners.Root {
		return nil
	}
	dir, base, err := dirs.parent(path.Clean(strings.TrimLeft(h.Name, "/")))
	if err != nil {
		return nil // the root itself, or a path through a link
	}
	fd, err := unix.Openat(dir, base, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil // a whiteout or a device
	}
	defer unix.Close(fd) //nolint:errcheck // only a path
	if !owners.HasAttribute(tarfile.TypeOf(fd, "")) {
		return nil
	}
	return owners.Set(inode.Path(fd), owner)
}
