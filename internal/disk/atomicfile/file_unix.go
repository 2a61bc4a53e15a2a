//go:build !windows

package atomicfile

import "os"

// createPrivate returns an empty file that only this user may open.
func createPrivate(path string) (*os.File, error) {
	return os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
}

func rename(from, to string) error { return os.Rename(from, to) }
