package container

import (
	"debug/elf"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/sandbox/container/launch"
)

// A program that was built with cgo needs the machine's dynamic linker and C library. An
// image may lack them, or have older ones, so the container gets those of the machine in a
// directory of their own. In place of gosu it has a launcher, which executes
//
//	LINKER --library-path DIR DIR/ovnd gosu ARG…
const (
	linkedDir     = ".ovnd" // in ownDir
	linkedProgram = "ovnd"
	linkerName    = "linker"
)

// dynamicLinking returns the path of this program's dynamic linker and the names of its
// libraries. A static program has neither.
func dynamicLinking() (linker string, libraries []string, err error) {
	program, err := elf.Open("/proc/self/exe")
	if err != nil {
		return "", nil, err
	}
	defer program.Close() //nolint:errcheck // only read
	for _, p := range program.Progs {
		if p.Type != elf.PT_INTERP {
			continue
		}
		path, err := io.ReadAll(p.Open())
		if err != nil {
			return "", nil, err
		}
		libraries, err = program.ImportedLibraries()
		return strings.TrimRight(string(path), "\x00"), libraries, err
	}
	return "", nil, nil
}

// openLinked opens the dynamic linker and the libraries, and a launcher for each program
// that is replaced. own is the container's ownDir.
func (r *replacements) openLinked(dir, own, linker string, libraries []string) error {
	dirs, err := loadedDirs()
	if err != nil {
		return err
	}
	r.linked[0].name = linkedProgram
	paths := map[string]string{linkerName: linker}
	for _, name := range libraries {
		i := slices.IndexFunc(dirs, func(libDir string) bool { return exists(filepath.Join(libDir, name)) })
		if i < 0 {
			return fmt.Errorf("this program's library %s: %w", name, os.ErrNotExist)
		}
		paths[name] = filepath.Join(dirs[i], name)
	}
	for name, path := range paths {
		file, err := openDetached(name, path)
		if err != nil {
			return err
		}
		r.linked = append(r.linked, file)
	}
	libDir := filepath.Join(own, linkedDir)
	for name := range parsers {
		path := filepath.Join(dir, "stand-in-"+name)
		l := launch.New(filepath.Join(libDir, linkerName))
		l.ReplaceArg0(linkerName, "--library-path", libDir, filepath.Join(libDir, linkedProgram), name)
		if err := errors.Join(os.MkdirAll(dir, 0o755), writeLauncher(l, path)); err != nil {
			return err
		}
		file, err := openDetached(name, path)
		if err != nil {
			return err
		}
		r.programs = append(r.programs, file)
	}
	return nil
}

func writeLauncher(l *launch.Launcher, path string) error {
	f, err := l.File()
	if err != nil {
		return err
	}
	defer f.Close()
	return copyProgram(fmt.Sprintf("/proc/self/fd/%d", f.Fd()), path)
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// placeLinked mounts the files of linkedDir.
func (r *replacements) placeLinked() error {
	for _, f := range r.linked {
		target, err := openTarget(filepath.Join(ownDir(), linkedDir, f.name), false)
		if err != nil {
			return err
		}
		if err := errors.Join(mountOn(target, f.fd), unix.Close(target)); err != nil {
			return err
		}
	}
	return nil
}

// loadedDirs returns the directories of the files that this process has mapped, among them
// its libraries.
func loadedDirs() (dirs []string, err error) {
	self, err := procfs.Self()
	if err != nil {
		return nil, err
	}
	mapped, err := self.ProcMaps()
	for _, m := range mapped {
		if libDir := filepath.Dir(m.Pathname); filepath.IsAbs(libDir) && !slices.Contains(dirs, libDir) {
			dirs = append(dirs, libDir)
		}
	}
	return dirs, err
}
