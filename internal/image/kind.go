package image

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"
)

// A Kind is a way to unpack layers, which also determines how containers use them. Each
// kind has its own directory.
type Kind int

const (
	// OneUser is for overlay mounts in a user namespace with one ID, which owns all files.
	OneUser Kind = iota
	// ManyUsers is the same, but files have their original owners: see
	// [Store.SetUsers].
	ManyUsers
	// Copied is for machines without such mounts: old kernels, a home on NFS, or the
	// root of a container. Deleted files are marked as in images, by names with ".wh.".
	Copied
)

var kinds = []Kind{OneUser, ManyUsers, Copied}

// String returns the kind's name in messages and in OVND_IMAGE_KIND.
func (k Kind) String() string { return []string{"one-user", "many-users", "copy"}[k] }

// ParseKind is the reverse of String.
func ParseKind(name string) (Kind, error) {
	i := slices.IndexFunc(kinds, func(k Kind) bool { return k.String() == name })
	if i < 0 {
		return 0, fmt.Errorf("unknown kind of layers %q: want one-user, many-users or copy", name)
	}
	return kinds[i], nil
}

// directory returns the directory for layers of this kind. That of OneUser has the same name
// as in the first version.
func (k Kind) dirPath() string { return []string{dirLayers, "layers-users", "layers-copy"}[k] }

// recipes returns the directory for the recipes of these layers.
func (k Kind) recipes() string { return filepath.Join(dirRecipes, k.String()) }

// Users start processes as root of a user namespace with many IDs.
type Users interface {
	// Start starts cmd, whose SysProcAttr.Cloneflags have CLONE_NEWUSER.
	Start(cmd *exec.Cmd) error
}

// SetUsers makes the store unpack images with their original owners, if users works.
// Call it before unpacking anything.
func (s *Store) SetUsers(users Users) { s.users = users }

// SetKind sets the kind, instead of trying which one works. Call it before unpacking
// anything.
func (s *Store) SetKind(k Kind) { s.kind = func() (Kind, error) { return k, nil } }

// Kind returns the way in which this store unpacks layers. The first call determines
// what the machine allows; the error says why it is not a better kind.
func (s *Store) Kind() (Kind, error) { return s.kind() }

func (s *Store) tryKinds() (Kind, error) {
	var errs []error
	for _, k := range []Kind{ManyUsers, OneUser} {
		if k == ManyUsers && s.users == nil {
			continue
		}
		err := s.try(k)
		if err == nil {
			return k, errors.Join(errs...)
		}
		errs = append(errs, fmt.Errorf("%s: %w", k, err))
	}
	return Copied, errors.Join(errs...)
}

// tryPrefix begins the names of directories in which overlay mounts are tried.
const tryPrefix = "try"

// try mounts an overlay in the store's directory, in a child process.
func (s *Store) try(k Kind) error {
	dir, err := os.MkdirTemp(s.unpacked, tryPrefix)
	if err != nil {
		return nil // a full disk does not mean that the machine forbids overlays
	}
	err = child{users: s.users, kind: k}.run(context.Background(), taskTry, dir)
	return errors.Join(err, s.RemoveTree(dir))
}

// tryOverlay tries everything that layers and containers need. This process is root of
// its own namespaces.
func tryOverlay(k Kind, dir string) error {
	lower, upper, work, root := filepath.Join(dir, "lower"), filepath.Join(dir, "upper"), filepath.Join(dir, "work"), filepath.Join(dir, "root")
	for _, d := range []string{lower, upper, work, root} {
		if err := os.Mkdir(d, 0o755); err != nil {
			return err
		}
	}
	if err := unix.Setxattr(lower, "user.overlay.opaque", []byte("y"), 0); err != nil {
		return fmt.Errorf("mark a directory: %w", err)
	}
	if err := os.Chdir(dir); err != nil {
		return err
	}
	if err := unix.Mount("overlay", "root", "overlay", 0, "userxattr,lowerdir=lower,upperdir=upper,workdir=work"); err != nil {
		return fmt.Errorf("mount an overlay: %w", err)
	}
	if err := os.WriteFile("root/file", nil, 0o600); err != nil { //nolint:forbidigo // temporary
		return err
	}
	// The whiteout comes after the mount, which fails on fuse-overlayfs, the root of many rootless containers. That
	// file system would take the whiteout for one of its own, and the removal of dir could then fail.
	if err := unix.Mknod("whiteout", unix.S_IFCHR, 0); err != nil {
		return fmt.Errorf("mark a deleted file: %w", err)
	}
	if k == ManyUsers {
		return os.Chown("root/file", 1, 1)
	}
	return nil
}
