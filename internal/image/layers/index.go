package layers

import (
	"encoding/gob"
	"errors"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

// An Index lists the files of a copied [Stack] before their first change, by absolute directory and name.
type Index map[string]map[string]Stamp

// A Stamp changes with each change of a file or of its attributes. No program can set it back.
type Stamp struct {
	Inode uint64
	CTime int64
}

// StampOf returns the stamp of a file.
func StampOf(info fs.FileInfo) Stamp {
	st := info.Sys().(*syscall.Stat_t)
	return Stamp{st.Ino, st.Ctim.Nano()}
}

// Find returns the stamp that the file at a clean, absolute path had, and whether it existed.
func (x Index) Find(name string) (stamp Stamp, existed bool) {
	stamp, existed = x[path.Dir(name)][path.Base(name)]
	return stamp, existed
}

func (s Stack) indexPath() string { return filepath.Join(s.Dir, "index") }

// Index returns the files that Mount has copied, and nil for an overlay.
func (s Stack) Index() (index Index, err error) {
	if !s.Copy {
		return nil, nil
	}
	f, err := os.Open(s.indexPath())
	if err != nil {
		return nil, err
	}
	defer f.Close()
	err = gob.NewDecoder(f).Decode(&index)
	return index, err
}

func (s Stack) writeIndex() error {
	index, root := Index{"/": {}}, s.Root()
	err := filepath.Walk(root, func(at string, info fs.FileInfo, err error) error {
		if name := strings.TrimPrefix(at, root); err == nil && name != "" {
			index[path.Dir(name)][path.Base(name)] = StampOf(info)
			if info.IsDir() {
				index[name] = make(map[string]Stamp)
			}
		}
		return err
	})
	if err != nil {
		return err
	}
	f, err := os.Create(s.indexPath()) //nolint:forbidigo // temporary
	if err != nil {
		return err
	}
	return errors.Join(gob.NewEncoder(f).Encode(index), awaitTick(f), f.Close())
}

// awaitTick returns when the clock of f's file system has advanced, which takes up to a second. A change within the
// tick of the copy would not show in a file's stamp.
func awaitTick(f *os.File) error {
	first, err := f.Stat()
	for now := first; err == nil && StampOf(now) == StampOf(first); time.Sleep(time.Millisecond) {
		if err = os.Chtimes(f.Name(), time.Now(), time.Now()); err == nil {
			now, err = f.Stat()
		}
	}
	return err
}
