// Package atomicfile replaces private files by write and rename.
package atomicfile

import (
	"errors"
	"os"
)

// TempSuffix ends the name of a file while it is written. The name is always the same, so crashes
// leave at most one such file behind, and a file must have only one writer at a time.
const TempSuffix = ".tmp"

// Write replaces the file at path, with mode 0600 or a private ACL. After a crash of the program the
// file has the old or the new content.
func Write(path string, data []byte) error { return replace(path, data, false) }

// WriteSynced is like [Write], and the promise also holds after a crash of the machine. It can take
// half a minute on a busy disk.
func WriteSynced(path string, data []byte) error { return replace(path, data, true) }

func replace(path string, data []byte, sync bool) error {
	temp := path + TempSuffix
	f, err := createPrivate(temp)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	if err == nil && sync {
		err = f.Sync()
	}
	if err := errors.Join(err, f.Close()); err != nil {
		os.Remove(temp)
		return err
	}
	return rename(temp, path)
}
