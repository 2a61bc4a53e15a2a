package container

import (
	"debug/elf"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/prometheus/procfs"
)

// A program that was built with cgo needs the machine's dynamic linker and C library. An
// image may lack them, or have older ones, so the container gets those of the machine in
// programDir. A launcher then executes
//
//	LINKER --library-path DIR DIR/ovnd gosu ARG…
const linkerName = "linker"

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

// openLibraries opens the dynamic linker and the libraries, if this program has any.
func (r *replacements) openLibraries() error {
	linker, libraries, err := dynamicLinking()
	if err != nil || linker == "" {
		return err
	}
	dirs, err := loadedDirs()
	if err != nil {
		return err
	}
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
		r.files = append(r.files, file)
	}
	r.command = append([]string{filepath.Join(r.dir, linkerName), "--library-path", r.dir}, r.command...)
	return nil
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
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
