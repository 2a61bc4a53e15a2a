package resolver

import (
	"io"
	"io/fs"
	"os"
	"time"

	"github.com/ovnd/ovnd/internal/proc/budget"
)

// pollInterval is the minimum time between two checks of a file.
const pollInterval = time.Second

// A watchedFile is a file of the host that other programs may change at any time. It is
// not safe for concurrent use.
type watchedFile struct {
	path  string
	limit int64 // maximum bytes to read

	polled time.Time
	info   fs.FileInfo // of the last read; nil if that failed
}

// poll returns the content if it may have changed since the last call. While the file
// cannot be read, each call returns changed and the error.
func (w *watchedFile) poll() (content []byte, changed bool, err error) {
	now := time.Now()
	if !w.polled.IsZero() && now.Sub(w.polled) < pollInterval {
		return nil, false, nil
	}
	w.polled = now
	info, err := os.Stat(w.path) // follows links
	if err == nil && isUnchanged(info, w.info) {
		return nil, false, nil
	}
	if err == nil {
		content, err = readUpTo(w.path, w.limit)
	}
	if budget.IsShortage(err) {
		return nil, false, nil // the last content holds until the file can be read
	}
	w.info = info
	if err != nil {
		w.info = nil
	}
	return content, true, err
}

// isUnchanged reports whether a file's description is the same as before.
func isUnchanged(now, before fs.FileInfo) bool {
	return before != nil && os.SameFile(now, before) && now.ModTime().Equal(before.ModTime()) && now.Size() == before.Size()
}

func readUpTo(path string, limit int64) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, limit))
}
