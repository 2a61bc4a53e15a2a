package image

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"

	"github.com/klauspost/compress/gzip"
	"golang.org/x/sys/unix"
)

// A recipe has all bytes of a layer's tar archive except the contents of its files. With the
// unpacked files it gives the archive again, byte for byte. The idea is that of tar-split,
// whose library would compute a second checksum of each file.
//
//	| recipeMagic 8 | size of the archive 8 | gzip of records |
//	record: | length uvarint | length of the name uvarint | name |
//
// A record with a name stands for the first bytes of that file. A record without a name is
// followed by its bytes.
const (
	recipeMagic  = "ovndtar1"
	recipeHeader = len(recipeMagic) + 8
)

// A recipeWriter writes a recipe.
type recipeWriter struct {
	file    *os.File
	zip     *gzip.Writer
	records *bufio.Writer // keeps its first error for close
	size    int64         // of the archive so far
}

func createRecipe(path string) (*recipeWriter, error) {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600) //nolint:forbidigo // the layer's commit syncs it
	if err != nil {
		return nil, err
	}
	zip, _ := gzip.NewWriterLevel(io.NewOffsetWriter(f, int64(recipeHeader)), gzip.BestSpeed) // the level is valid
	return &recipeWriter{file: f, zip: zip, records: bufio.NewWriterSize(zip, 64<<10)}, nil
}

// Write adds bytes that no file has.
func (w *recipeWriter) Write(b []byte) (int, error) {
	w.addFile("", int64(len(b)))
	return w.records.Write(b)
}

// addFile adds the first size bytes of an unpacked file.
func (w *recipeWriter) addFile(name string, size int64) {
	if size == 0 {
		return
	}
	w.size += size
	b := binary.AppendUvarint(w.records.AvailableBuffer(), uint64(size))
	b = binary.AppendUvarint(b, uint64(len(name)))
	_, _ = w.records.Write(append(b, name...))
}

func (w *recipeWriter) close() error {
	_, err := w.file.WriteAt(binary.BigEndian.AppendUint64([]byte(recipeMagic), uint64(w.size)), 0)
	return errors.Join(err, w.records.Flush(), w.zip.Close(), w.file.Close())
}

// recipeSize returns the size of the archive that a recipe gives.
func recipeSize(path string) (int64, error) {
	f, err := os.Open(path)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	return readRecipeHeader(f)
}

func readRecipeHeader(f *os.File) (size int64, err error) {
	var h [recipeHeader]byte
	if _, err := io.ReadFull(f, h[:]); err != nil || string(h[:len(recipeMagic)]) != recipeMagic {
		return 0, fmt.Errorf("%s is not a recipe of a layer", f.Name())
	}
	return int64(binary.BigEndian.Uint64(h[len(recipeMagic):])), nil
}

// openRecipe returns the records of a recipe, and its file, which the caller closes.
func openRecipe(path string) (*bufio.Reader, *os.File, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, nil, err
	}
	if _, err := readRecipeHeader(f); err != nil {
		return nil, nil, errors.Join(err, f.Close())
	}
	zip, err := gzip.NewReader(f)
	if err != nil {
		return nil, nil, errors.Join(fmt.Errorf("%s: %w", path, err), f.Close())
	}
	return bufio.NewReader(zip), f, nil
}

// assemble writes the archive of a layer that is unpacked in dir, from offset on.
func assemble(w io.Writer, recipe, dir string, offset int64) error {
	records, f, err := openRecipe(recipe)
	if err != nil {
		return err
	}
	defer f.Close()
	dirs, err := openDirPath(dir, false)
	if err != nil {
		return err
	}
	defer dirs.close()
	// The wrapper hides ReadFrom, by which a file would get many small writes.
	out := bufio.NewWriterSize(struct{ io.Writer }{w}, copyBuffer)
	for {
		if _, err := records.Peek(1); errors.Is(err, io.EOF) {
			return out.Flush()
		}
		name, size, err := readRecord(records)
		if err != nil {
			return fmt.Errorf("%s: %w", recipe, err)
		}
		skip := min(offset, size)
		offset -= skip
		if name == "" {
			if _, err = io.CopyN(io.Discard, records, skip); err == nil {
				_, err = io.CopyN(out, records, size-skip)
			}
		} else if skip < size {
			err = copyFile(out, dirs, name, skip, size-skip)
		}
		if err != nil {
			return err
		}
	}
}

func readRecord(r *bufio.Reader) (name string, size int64, err error) {
	length, err := binary.ReadUvarint(r)
	if err != nil {
		return "", 0, err
	}
	n, err := binary.ReadUvarint(r)
	if err != nil {
		return "", 0, err
	}
	if length > maxLayerSize || n >= unix.PathMax {
		return "", 0, errors.New("a record is too long")
	}
	b := make([]byte, n)
	_, err = io.ReadFull(r, b)
	return string(b), int64(length), err
}

// copyFile writes size bytes of an unpacked file, from offset on.
func copyFile(w io.Writer, dirs *dirPath, name string, offset, size int64) error {
	dir, base, err := dirs.parent(name)
	if err != nil {
		return err
	}
	fd, err := unix.Openat(dir, base, unix.O_RDONLY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return &fs.PathError{Op: "open", Path: name, Err: err}
	}
	f := os.NewFile(uintptr(fd), name)
	defer f.Close()
	_, err = io.CopyN(w, io.NewSectionReader(f, offset, size), size)
	if errors.Is(err, io.EOF) {
		return fmt.Errorf("%s is shorter than in the image", name)
	}
	return err
}
