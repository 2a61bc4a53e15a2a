package container

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/image/layers"
	"github.com/ovnd/ovnd/internal/image/owners"
	"github.com/ovnd/ovnd/internal/sandbox/container/launch"
)

// The programs with which entrypoints change the user cannot work in a container with one user ID. So this
// program replaces them: see switchuser.go. It is mounted in programDir, and a layer above the image's has a small
// launcher for it in place of each such program. A package manager can thus replace or remove those.

// programDirs are the directories in which programs are replaced.
var programDirs = []string{"/usr/local/bin", "/usr/local/sbin", "/usr/bin", "/usr/sbin", "/bin", "/sbin"}

const (
	programDir  = ".ovnd" // in ownDir
	programName = "ovnd"
	// replacementLayer is the directory of that layer, in Root.Dir.
	replacementLayer = "replacements"
)

// A detached file is one of the machine that can be mounted in a container.
type detached struct {
	name string
	fd   int
}

func openDetached(name, path string) (detached, error) {
	fd, err := unix.OpenTree(unix.AT_FDCWD, path, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return detached{}, fmt.Errorf("mount %s: %w", path, err)
	}
	return detached{name, fd}, nil
}

// replacements are the files of the replacements.
type replacements struct {
	dir     string     // programDir, in the container
	files   []detached // for that directory
	command []string   // executes this program
	used    bool       // the container has a program that is replaced
	// covered are the programs that the container has installed itself. Their launchers are mounted.
	covered []detached
}

// openReplacements opens the replacements. Call it while the machine's files are visible.
// dir is a directory for copies, own the container's ownDir.
func openReplacements(dir, own string) (*replacements, error) {
	self, err := openSelf(dir)
	if err != nil {
		return nil, err
	}
	r := &replacements{dir: filepath.Join(own, programDir), files: []detached{self}}
	r.command = []string{filepath.Join(r.dir, programName)}
	if err := r.openLibraries(); err != nil {
		r.close()
		return nil, err
	}
	return r, nil
}

func (r *replacements) close() {
	for _, f := range slices.Concat(r.files, r.covered) {
		_ = unix.Close(f.fd) // it was mounted
	}
}

// openSelf returns this program for mounting it at other paths. The running file belongs to
// the mount namespace in which it was started, so only its path leads to a file that can be
// mounted. After an upgrade the path has another program, and the replacement is a copy in dir.
func openSelf(dir string) (detached, error) {
	path, err := os.Readlink("/proc/self/exe")
	if err != nil {
		return detached{}, err
	}
	if !inode.SameFile(path, "/proc/self/exe") {
		path = filepath.Join(dir, "stand-in")
		if err := errors.Join(os.MkdirAll(dir, 0o755), copyProgram("/proc/self/exe", path)); err != nil {
			return detached{}, err
		}
	}
	return openDetached(programName, path)
}

func copyProgram(from, to string) error {
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer in.Close()
	out, err := os.OpenFile(to, os.O_CREATE|os.O_WRONLY|os.O_TRUNC, 0o755) //nolint:forbidigo // each start writes it
	if err != nil {
		return err
	}
	_, err = io.Copy(out, in)
	return errors.Join(err, out.Close())
}

// addLayer puts the layer with the launchers on top of a stack, if it has a program to replace. r may be nil.
func (r *replacements) addLayer(stack *layers.Stack) error {
	if r == nil {
		return nil
	}
	layer, all := filepath.Join(stack.Dir, replacementLayer), append([]string{stack.Upper()}, stack.Layers...)
	if err := os.RemoveAll(layer); err != nil { // of the last start
		return err
	}
	if err := r.write(all, layer); err != nil || !r.used {
		return err
	}
	stack.Layers = append([]string{layer}, stack.Layers...)
	for _, path := range replaceable([]string{stack.Upper()}) {
		launcher, err := openDetached(path, filepath.Join(layer, path))
		if err != nil {
			return err
		}
		r.covered = append(r.covered, launcher)
	}
	return nil
}

// replaceable returns the paths of the programs to replace in an overlay of layers.
func replaceable(stack []string) (paths []string) {
	for _, dir := range programDirs {
		if _, info := layers.Find(stack, dir); info == nil || !info.IsDir() {
			continue
		}
		for _, name := range slices.Sorted(maps.Keys(parsers)) {
			path := filepath.Join(dir, name)
			if _, info := layers.Find(stack, path); info != nil && isReplaced(name, info) {
				paths = append(paths, path)
			}
		}
	}
	return paths
}

// isReplaced reports false for BusyBox's setpriv, which changes no user, and for a link to another of the programs.
func isReplaced(name string, info fs.FileInfo) bool {
	if name == "su" {
		return info.Mode().IsRegular() || info.Mode().Type() == fs.ModeSymlink
	}
	st, ok := info.Sys().(*syscall.Stat_t)
	return ok && info.Mode().IsRegular() && st.Nlink == 1
}

// write writes a launcher below root for each program of the layers that is replaced. r may be nil.
func (r *replacements) write(stack []string, root string) error {
	if r == nil {
		return nil
	}
	for _, path := range replaceable(stack) {
		r.used = true
		if err := mirrorDir(stack, filepath.Dir(path), root); err != nil {
			return err
		}
		l := launch.New(r.command[0])
		l.ReplaceArg0(append(slices.Clone(r.command), filepath.Base(path))...)
		if err := writeLauncher(l, filepath.Join(root, path)); err != nil {
			return err
		}
	}
	return nil
}

// mirrorDir creates a directory of the layers below root, with the same mode and owner.
func mirrorDir(stack []string, dir, root string) error {
	to := filepath.Join(root, dir)
	if dir == "/" || exists(to) {
		return os.MkdirAll(to, 0o755)
	}
	from, info := layers.Find(stack, dir)
	if err := errors.Join(mirrorDir(stack, filepath.Dir(dir), root), os.Mkdir(to, 0o755)); err != nil {
		return err
	}
	if o, ok := owners.Get(from); ok {
		if err := owners.Set(to, o); err != nil {
			return err
		}
	}
	return os.Chmod(to, info.Mode())
}

// writeLauncher replaces the file at path. That may be a link to BusyBox.
func writeLauncher(l *launch.Launcher, path string) error {
	f, err := l.File()
	if err != nil {
		return err
	}
	defer f.Close()
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := copyProgram(descriptorPath(f), path); err != nil {
		return err
	}
	_ = unix.Setxattr(path, layers.Replacement, nil, 0) // without overlays a file system may have no attributes
	return os.Chmod(path, 0o755)
}

// place mounts this program, and the launchers that cover the container's own files.
func (r *replacements) place() error {
	if !r.used {
		return nil
	}
	for _, f := range r.files {
		path := filepath.Join(r.dir, f.name)
		target, err := openTarget(path, false)
		if err != nil {
			return err
		}
		if err := errors.Join(mountOn(target, f.fd), unix.Close(target), makeReadOnly(f.fd, path, 0)); err != nil {
			return err
		}
	}
	for _, f := range r.covered {
		target, err := openPath(unix.AT_FDCWD, f.name, unix.O_PATH|unix.O_NOFOLLOW, 0)
		if err != nil {
			continue // a mount hides it
		}
		if err := errors.Join(mountOn(target, f.fd), unix.Close(target)); err != nil {
			return err
		}
	}
	return nil
}

// configureAPT makes Debian's package manager continue as root. Otherwise it changes to
// another user and checks the result. A directory that is mounted stays as it is.
func configureAPT() error {
	dir, err := OpenFolder("/etc/apt/apt.conf.d")
	if err != nil {
		return nil
	}
	defer dir.Close()
	var root, st unix.Statx_t
	if err := errors.Join(
		unix.Statx(unix.AT_FDCWD, "/", 0, unix.STATX_MNT_ID, &root),
		unix.Statx(int(dir.Fd()), "", unix.AT_EMPTY_PATH, unix.STATX_MNT_ID, &st),
	); err != nil || st.Mnt_id != root.Mnt_id {
		return err
	}
	fd, err := openPath(int(dir.Fd()), "90one-user", unix.O_CREAT|unix.O_TRUNC|unix.O_WRONLY|unix.O_NONBLOCK, 0o644) //nolint:forbidigo // each start writes it
	if err != nil {
		return err
	}
	f := os.NewFile(uintptr(fd), "90one-user")
	_, err = f.WriteString("APT::Sandbox::User \"root\";\n")
	return errors.Join(err, f.Close())
}
