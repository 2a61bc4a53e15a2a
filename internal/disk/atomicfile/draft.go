package atomicfile

import (
	"crypto/rand"
	"errors"
	"io"
	"math"
	"os"
	"path/filepath"
	"strings"
	"time"
)

const (
	draftPrefix, draftSuffix = ".ovnd-", ".draft"
	// abandonedAfter is the time without a write after which a draft counts as that of a killed process.
	abandonedAfter = time.Hour
)

// A Draft is a private file of any size that is going to replace another. Where the system allows that, it
// has no name until Commit, so a process that is killed leaves nothing behind.
type Draft struct {
	file       *os.File
	path, temp string
	unnamed    bool
}

// NewDraft begins a file that is going to be at path. It removes the abandoned drafts in that directory.
func NewDraft(path string) (d *Draft, err error) {
	dir := filepath.Dir(path)
	removeAbandoned(dir)
	d = &Draft{path: path, temp: filepath.Join(dir, draftPrefix+rand.Text()+draftSuffix)}
	if d.file, err = createUnnamed(dir, path); err == nil {
		d.unnamed = true
		return d, nil
	}
	if d.file, err = createPrivate(d.temp); err != nil {
		return nil, err
	}
	return d, nil
}

func removeAbandoned(dir string) {
	entries, _ := os.ReadDir(dir) // NewDraft reports a directory that it cannot use
	for _, e := range entries {
		if !strings.HasPrefix(e.Name(), draftPrefix) || !strings.HasSuffix(e.Name(), draftSuffix) {
			continue
		}
		if info, err := e.Info(); err == nil && time.Since(info.ModTime()) > abandonedAfter {
			os.Remove(filepath.Join(dir, e.Name()))
		}
	}
}

func (d *Draft) Write(p []byte) (int, error) { return d.file.Write(p) }

// Content returns the data that was written.
func (d *Draft) Content() io.Reader { return io.NewSectionReader(d.file, 0, math.MaxInt64) }

// Commit puts the draft at its path, and waits for the disk.
func (d *Draft) Commit() error {
	err := d.file.Sync()
	if err == nil && d.unnamed {
		err = link(d.file, d.temp) // a link cannot replace a file
	}
	if err := errors.Join(err, d.file.Close()); err != nil {
		return err
	}
	return Rename(d.temp, d.path)
}

// Close discards the draft, unless it was committed.
func (d *Draft) Close() {
	d.file.Close()
	os.Remove(d.temp)
}
