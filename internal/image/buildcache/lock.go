package buildcache

import (
	"context"
	"errors"
	"hash/crc32"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/disk/statedir"
)

// lockInterval is the time between two attempts to lock a cache mount. A blocking flock(2) could not be cancelled.
const lockInterval = 20 * time.Millisecond

// LockMount waits until a step may use a cache mount, alone or with other steps.
func (c Cache) LockMount(ctx context.Context, key string, alone bool) (unlock func(), err error) {
	for {
		if unlock, err := c.tryLock(key, alone); unlock != nil || err != nil {
			return unlock, err
		}
		if !backoff.Sleep(ctx, lockInterval) {
			return nil, context.Cause(ctx)
		}
	}
}

// tryLock returns nil and no error if another step has the lock.
func (c Cache) tryLock(key string, alone bool) (unlock func(), err error) {
	path := c.MountDir(key) + ".lock"
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return nil, err
	}
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600) //nolint:forbidigo // a lock
	if err != nil {
		return nil, err
	}
	how := unix.LOCK_SH
	if alone {
		how = unix.LOCK_EX
	}
	if err = unix.Flock(int(f.Fd()), how|unix.LOCK_NB); err == nil {
		mark, _ := statedir.MarkInUse(c.mounts, markOf(key)) // the lock file was just opened there
		return func() { mark.Close(); f.Close() }, nil
	}
	f.Close()
	if errors.Is(err, unix.EWOULDBLOCK) {
		return nil, nil
	}
	return nil, os.NewSyscallError("flock", err)
}

// markOf returns the part of the directory of mounts that stands for one of them.
func markOf(key string) int64 { return int64(crc32.ChecksumIEEE([]byte(key))) }
