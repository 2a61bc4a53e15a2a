package image

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
)

// pipeSize is the size of the pipe to the process that unpacks a layer.
const pipeSize = 1 << 20

// A stagingDir is the directory in which a child process unpacks a layer.
type stagingDir string

func (d stagingDir) files() string   { return filepath.Join(string(d), "files") }
func (d stagingDir) recipe() string  { return filepath.Join(string(d), "recipe") }
func (d stagingDir) archive() string { return filepath.Join(string(d), "archive") }

// A stagedLayer is a layer that is being unpacked. Its user writes the layer to it, calls
// finish and perhaps commit, and in any case discard.
type stagedLayer struct {
	unpacked // valid after finish
	store    *Store
	kind     Kind
	dir      stagingDir
	input    *os.File
	kill     context.CancelFunc
	wait     func() (string, error)
}

// stage starts a child process with a task that unpacks a layer. The diff ID protects the
// directory from a sweep; if it is not known, the caller must have called beginAdding.
func (s *Store) stage(task string, diff v1.Hash) (_ *stagedLayer, err error) {
	kind, _ := s.Kind()
	if err := os.MkdirAll(s.path(kind.dirPath()), 0o700); err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp(s.path(kind.dirPath()), diff.Hex+".*"+partialSuffix)
	if err != nil {
		return nil, err
	}
	ctx, kill := context.WithCancel(context.Background())
	l := &stagedLayer{store: s, kind: kind, dir: stagingDir(dir), kill: kill}
	defer func() {
		if err != nil {
			l.discard()
		}
	}()
	if err := errors.Join(os.Mkdir(l.dir.files(), 0o755), os.Chmod(l.dir.files(), 0o755)); err != nil {
		return nil, err
	}
	var pipe [2]int // os.Pipe would poll, which costs more system calls
	if err := unix.Pipe2(pipe[:], unix.O_CLOEXEC); err != nil {
		return nil, os.NewSyscallError("pipe2", err)
	}
	_, _ = unix.FcntlInt(uintptr(pipe[1]), unix.F_SETPIPE_SZ, pipeSize) // a smaller one is slower
	output := os.NewFile(uintptr(pipe[0]), "layer")
	defer output.Close()
	l.input = os.NewFile(uintptr(pipe[1]), "layer")
	l.wait, err = child{users: s.users, kind: kind, input: output}.start(ctx, task, dir)
	return l, err
}

// Write implements io.Writer. After an error, finish tells why the process has ended.
func (l *stagedLayer) Write(b []byte) (int, error) { return l.input.Write(b) }

// finish ends the input and waits for the process.
func (l *stagedLayer) finish() error {
	_ = l.input.Close() // a pipe
	said, err := l.wait()
	if err != nil {
		return err
	}
	return json.Unmarshal([]byte(said), &l.unpacked)
}

// discard ends the process, and removes the unpacked files unless commit has taken them.
func (l *stagedLayer) discard() {
	l.kill()
	_ = l.input.Close() // it may be closed or nil
	if l.wait != nil {
		_, _ = l.wait()
	}
	_ = l.store.RemoveTree(string(l.dir)) // the next sweep removes the rest
}

func (l *stagedLayer) diff() v1.Hash { return v1.Hash{Algorithm: "sha256", Hex: l.DiffID} }

// commit adds the layer to the store, or repairs the one that it has. Its files are on the disk
// before they get their name, and the name before the blob is removed, so that a power failure
// cuts nothing.
func (l *stagedLayer) commit() error {
	s, diff := l.store, l.diff()
	if l.Irregular {
		return atomicfile.Commit(l.dir.archive(), s.blobPath(diff))
	}
	if (s.keepsArchives() || !s.hasBlob(diff)) && s.hasIntactFiles(l.kind, diff) {
		return nil
	}
	if err := atomicfile.SyncFileSystem(s.unpacked); err != nil {
		return fmt.Errorf("write the layer to the disk: %w", err)
	}
	s.naming.Lock()
	defer s.naming.Unlock()
	unlock, err := s.shared.exclude(lockLayers)
	if err != nil {
		return fmt.Errorf("lock the image cache: %w", err)
	}
	defer unlock()
	dir, recipe := s.layerPath(l.kind, diff), s.recipePath(l.kind, diff)
	if !exists(l.dir.recipe()) {
		if err := os.Remove(recipe); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return l.installFiles(dir)
	}
	intact := exists(dir) && l.source(dir).isIntact() // containers may use these files
	err = atomicfile.Rename(l.dir.recipe(), recipe)
	if err == nil && !intact {
		err = l.installFiles(dir)
	}
	if err != nil || s.keepsArchives() && s.hasBlob(diff) && s.hasIntact(diff) {
		return err
	}
	return s.removeBlob(diff)
}

// installFiles gives the staged files the name dir.
func (l *stagedLayer) installFiles(dir string) error {
	if exists(dir) {
		return l.replaceFiles(dir)
	}
	return atomicfile.Rename(l.dir.files(), dir)
}

// removeBlob removes a blob if it exists.
func (s *Store) removeBlob(d v1.Hash) error {
	if err := os.Remove(s.blobPath(d)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// source returns the layer's new recipe with the files in dir.
func (l *stagedLayer) source(dir string) recipeSource {
	return recipeSource{users: l.store.users, kind: l.kind, recipe: l.dir.recipe(), dir: dir, diff: l.diff(), size: l.Size}
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
