package container_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/sandbox/container"
)

// A new volume gets the holes, extended attributes and times of the image's files.
func TestCopyUpIsExact(t *testing.T) {
	base, volume := rootOf(t, "cat"), t.TempDir()
	disk, link, then := filepath.Join(base, "site/disk"), filepath.Join(base, "site/link"), time.Unix(1e9, 5)
	write(t, disk, "data", 0o644)
	if err := unix.Setxattr(disk, "user.etag", []byte("1"), 0); err != nil {
		t.Skip("no extended attributes:", err)
	}
	if err := errors.Join(os.Truncate(disk, 1<<28), os.Symlink("disk", link), inode.SetTimes(unix.AT_FDCWD, link, then, then)); err != nil {
		t.Fatal(err)
	}
	if out, code := run(t, testContainer{Args: []string{"cat", "/dev/null"}, Root: container.Root{
		Layers: []string{base}, Dir: t.TempDir(), Mounts: []container.Mount{{Source: volume, Target: "/site", CopyUp: true}},
	}}); code != 0 {
		t.Fatalf("exit %d: %s", code, out)
	}
	var file, symlink unix.Stat_t
	_, err := unix.Getxattr(filepath.Join(volume, "disk"), "user.etag", nil)
	err = errors.Join(err, unix.Stat(filepath.Join(volume, "disk"), &file), unix.Lstat(filepath.Join(volume, "link"), &symlink))
	if err != nil || file.Size != 1<<28 || file.Blocks > 1<<10 || symlink.Mtim.Nano() != then.UnixNano() {
		t.Errorf("the file has %d bytes in %d blocks, and the link the time %v: %v", file.Size, file.Blocks, symlink.Mtim, err)
	}
}
