package atomicfile

import (
	"cmp"
	"errors"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"
)

// maxSingleSyncs is the number of files and directories that SyncTree syncs one by one. Each sync waits for the disk.
// A sync of the file system waits only once, but also for all that other programs have written.
const maxSingleSyncs = 32

// SyncTree writes a directory to the disk, with all that is in it.
func SyncTree(root *os.Root) error {
	var names []string
	err := fs.WalkDir(root.FS(), ".", func(name string, e fs.DirEntry, err error) error {
		if err == nil && (e.IsDir() || e.Type().IsRegular()) { // other entries are synced with their directory
			names = append(names, name)
		}
		if len(names) > maxSingleSyncs {
			return errors.New("too many files")
		}
		return err
	})
	if err != nil {
		return syncFileSystem(root.Open("."))
	}
	for _, name := range names {
		err = cmp.Or(err, SyncIn(root, name))
	}
	return err
}

// SyncIn is [Sync] for a name below root. Another program may have removed the file, or put a FIFO in its place.
func SyncIn(root *os.Root, name string) error {
	return ignoreMissing(syncOpened(root.OpenFile(name, os.O_RDONLY|unix.O_NONBLOCK, 0)))
}

// SyncFileSystem writes the whole file system of a directory to the disk. It is for files that are many, or that this
// user may not open.
func SyncFileSystem(dir string) error {
	if IsTemporary(dir) {
		return nil
	}
	return syncFileSystem(os.Open(dir))
}

func syncFileSystem(dir *os.File, err error) error {
	if err != nil {
		return err
	}
	defer dir.Close()
	return os.NewSyscallError("syncfs", unix.Syncfs(int(dir.Fd())))
}
