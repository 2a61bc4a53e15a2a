package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
)

// Each package gets a byte for each block. The names of these files sort first, so that the bytes exist before any
// other variable is initialized.
const (
	linuxFile = "0cover_linux.go"
	linuxText = `package %s

import coverCalls "syscall"

var coverMarks = func() *[%d]byte {
	fd, _ := coverCalls.Open(%q, coverCalls.O_RDWR, 0)
	defer coverCalls.Close(fd)
	if marks, err := coverCalls.Mmap(fd, 0, %[2]d, coverCalls.PROT_READ|coverCalls.PROT_WRITE, coverCalls.MAP_SHARED); err == nil {
		return (*[%[2]d]byte)(marks)
	}
	return new([%[2]d]byte)
}()
`
	otherFile = "0cover_other.go"
	otherText = "//go:build !linux\n\npackage %s\n\nvar coverMarks [%d]byte\n"
)

// offsetsFile says where the bytes of each version of a source file begin in the marks of its package.
const offsetsFile = "offsets.json"

// runDir is the same for each run of a name, because the path is compiled in and Go's cache should serve the next run.
func runDir(name string) string {
	return filepath.Join(os.TempDir(), fmt.Sprintf("ovnd-cover-%d-%s", os.Getuid(), url.PathEscape(name)))
}

func marksPath(dir string, f *file) string {
	return filepath.Join(dir, url.PathEscape(filepath.Dir(f.path))+".marks")
}

// prepare fills dir with empty marks and the instrumented files, and returns the path of their overlay.
func prepare(dir string, files []*file) (overlay string, err error) {
	if err := errors.Join(os.RemoveAll(dir), os.Mkdir(dir, 0o755)); err != nil {
		return "", err
	}
	texts, offsets, sizes := map[string]string{}, map[string]int{}, map[string]int{}
	for _, f := range files {
		marks := marksPath(dir, f)
		offsets[f.version] = sizes[marks]
		texts[f.path] = counter.ReplaceAllString(f.instrumented, fmt.Sprintf("coverMarks[%d+$1] = 1", sizes[marks]))
		sizes[marks] += len(f.blocks)
		texts[filepath.Join(filepath.Dir(f.path), linuxFile)] = fmt.Sprintf(linuxText, f.syntax.Name, sizes[marks], marks)
		texts[filepath.Join(filepath.Dir(f.path), otherFile)] = fmt.Sprintf(otherText, f.syntax.Name, sizes[marks])
	}
	for marks, size := range sizes {
		err = errors.Join(err, os.WriteFile(marks, make([]byte, size), 0o600), os.Chmod(marks, 0o666)) // tests run nodes as other users
	}
	replace := map[string]string{}
	for path, text := range texts {
		original, absErr := filepath.Abs(path) // tests run in other directories
		replace[original] = filepath.Join(dir, url.PathEscape(path))
		err = errors.Join(err, absErr, os.WriteFile(replace[original], []byte(text), 0o644))
	}
	overlay = filepath.Join(dir, "overlay.json")
	return overlay, errors.Join(err, writeJSON(overlay, map[string]any{"Replace": replace}), writeJSON(filepath.Join(dir, offsetsFile), offsets))
}

func writeJSON(path string, value any) error {
	text, err := json.Marshal(value)
	return errors.Join(err, os.WriteFile(path, text, 0o644))
}

// readMarks adds the blocks that ran in one run to files. It leaves out the files that have changed since.
func readMarks(dir string, files []*file) error {
	var offsets map[string]int
	text, err := os.ReadFile(filepath.Join(dir, offsetsFile))
	if err != nil {
		return err
	}
	if err := json.Unmarshal(text, &offsets); err != nil {
		return err
	}
	for _, f := range files {
		offset, ok := offsets[f.version]
		if !ok {
			continue
		}
		marks, err := os.ReadFile(marksPath(dir, f))
		if err != nil {
			return err
		}
		for i := range f.blocks {
			f.blocks[i].ran = f.blocks[i].ran || marks[offset+i] != 0
		}
	}
	return nil
}
