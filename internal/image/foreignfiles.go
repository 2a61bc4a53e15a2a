package image

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"
)

// This file handles directories that belong to other users of containers.

// MoveTree renames a directory. It replaces an empty one. The caller syncs the new parent.
func (s *Store) MoveTree(from, to string) error {
	err := moveTree(from, to)
	if s.users == nil || !errors.Is(err, fs.ErrPermission) { // the entry ".." changes, so the directory has to be writable
		return err
	}
	return child{users: s.users, kind: ManyUsers}.run(context.Background(), taskMove, from, to)
}

func moveTree(from, to string) error {
	return os.NewSyscallError("rename", unix.Rename(from, to)) //nolint:forbidigo // MoveTree's caller syncs
}

// TreeSize returns the bytes in the files below a directory. It skips files that no user of containers can read.
func (s *Store) TreeSize(ctx context.Context, dir string) int64 {
	size, isComplete := treeSize(dir)
	if isComplete || s.users == nil {
		return size
	}
	wait, err := child{users: s.users, kind: ManyUsers}.start(ctx, taskSize, dir)
	if err != nil {
		return size
	}
	text, _ := wait() // after an error the part that this process can read has to do
	all, _ := strconv.ParseInt(text, 10, 64)
	return max(size, all)
}

func treeSize(dir string) (size int64, isComplete bool) {
	isComplete = true
	_ = filepath.WalkDir(dir, func(_ string, e fs.DirEntry, err error) error {
		var info fs.FileInfo
		if err == nil {
			info, err = e.Info()
		}
		if err == nil && info.Mode().IsRegular() {
			size += info.Size()
		}
		isComplete = isComplete && !errors.Is(err, fs.ErrPermission)
		return nil
	})
	return size, isComplete
}
