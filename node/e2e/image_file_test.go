package e2e

import (
	"archive/tar"
	"compress/gzip"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"github.com/ovnd/ovnd/internal/lab"
)

// A layer contains the files of a test's container images. They stay on disk, because
// the kernel copies the page tables of the test for each command that it starts.
type layer struct {
	t    testing.TB
	file *os.File
	tar  *tar.Writer
	seen map[string]bool
}

func newLayer(tb testing.TB) *layer {
	tb.Helper()
	file, err := os.Create(filepath.Join(tb.TempDir(), "layer.tar"))
	if err != nil {
		tb.Fatal(err)
	}
	return &layer{t: tb, file: file, tar: tar.NewWriter(file), seen: make(map[string]bool)}
}

func (l *layer) add(h *tar.Header, from io.Reader) {
	l.t.Helper()
	if err := l.tar.WriteHeader(h); err != nil {
		l.t.Fatal(err)
	}
	if _, err := io.Copy(l.tar, from); err != nil {
		l.t.Fatal(err)
	}
}

func (l *layer) text(path, text string, mode int64) {
	l.t.Helper()
	l.add(&tar.Header{Name: path, Size: int64(len(text)), Mode: mode}, strings.NewReader(text))
}

// copy adds a file of this machine, if it is not in the layer yet.
func (l *layer) copy(path, from string) {
	l.t.Helper()
	if l.seen[path] {
		return
	}
	l.seen[path] = true
	f, err := os.Open(from)
	if err != nil {
		l.t.Fatal(err)
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		l.t.Fatal(err)
	}
	l.add(&tar.Header{Name: path, Size: info.Size(), Mode: 0o755 | int64(info.Sys().(*syscall.Stat_t).Mode&syscall.S_ISUID)}, f)
}

var libraryPath = regexp.MustCompile(`/\S+`)

// programs adds programs of this machine with their libraries. One without a directory goes to /usr/bin,
// wherever this machine's PATH has it.
func (l *layer) programs(names ...string) {
	l.t.Helper()
	for _, program := range names {
		path := lab.Program(l.t, program)
		if !filepath.IsAbs(program) {
			program = "/usr/bin/" + program
		}
		l.copy(strings.TrimPrefix(program, "/"), path)
		l.libraries(path)
	}
}

func (l *layer) libraries(of string) {
	l.t.Helper()
	out, _ := exec.Command("ldd", of).Output() // a static program has none
	for _, f := range libraryPath.FindAllString(string(out), -1) {
		l.copy(strings.TrimPrefix(f, "/"), f)
	}
}

// files adds the regular files of this machine that match patterns, and the libraries of plugins among them.
func (l *layer) files(patterns ...string) {
	l.t.Helper()
	for _, pattern := range patterns {
		paths, _ := filepath.Glob(pattern) // it is valid
		for _, path := range paths {
			if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() {
				continue
			}
			if l.copy(path[1:], path); strings.HasSuffix(path, ".so") {
				l.libraries(path)
			}
		}
	}
}

// save writes an archive in the format of `docker save`, with an image for each
// reference.
func (l *layer) save(path, arch string, images map[string]v1.Config) {
	l.t.Helper()
	if err := errors.Join(l.tar.Close(), l.file.Close()); err != nil {
		l.t.Fatal(err)
	}
	content, err := tarball.LayerFromFile(l.file.Name(), tarball.WithCompressionLevel(gzip.NoCompression))
	if err != nil {
		l.t.Fatal(err)
	}
	refs := make(map[name.Reference]v1.Image)
	for ref, config := range images {
		tag, err := name.NewTag(ref)
		if err != nil {
			l.t.Fatal(err)
		}
		refs[tag], err = mutate.ConfigFile(empty.Image, &v1.ConfigFile{OS: "linux", Architecture: arch, RootFS: v1.RootFS{Type: "layers"}, Config: config})
		if err == nil {
			refs[tag], err = mutate.AppendLayers(refs[tag], content)
		}
		if err != nil {
			l.t.Fatal(err)
		}
	}
	if err := errors.Join(tarball.MultiRefWriteToFile(path, refs), os.Chmod(filepath.Dir(path), 0o755)); err != nil { //nolint:gosec // other users must be able to read it
		l.t.Fatal(err)
	}
}
