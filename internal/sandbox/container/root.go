package container

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/image/layers"
	"github.com/ovnd/ovnd/internal/image/owners"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
)

// A Root is the root file system of a container. Layers and Dir are paths on the
// machine, all others are paths in the container.
type Root struct {
	// ID is the container's, which programs in it look for in /proc/self/mountinfo.
	ID       string
	Layers   []string // directories with the image's layers, the top one first
	Dir      string   // directory for the container's changes; the caller owns it
	ReadOnly bool
	Files    []File
	Mounts   []Mount
	// Private are directories of the machine that stay hidden even if a mount contains
	// them.
	Private []string
	ShmSize int64  // bytes of /dev/shm; 0: Docker's 64 MiB
	NoShm   bool   // there is no /dev/shm
	HostIPC bool   // the IPC namespace and /dev/shm are the machine's
	WorkDir string // created if the image lacks it
	// RealIDs means that this process has all user IDs of the image: see IDs.
	RealIDs bool
	// Copy copies the layers instead of mounting them, for kernels and file systems
	// without overlay mounts for users. In the layers, names with ".wh." mark deleted
	// files.
	Copy bool
	// NoSync leaves the copies of layers and of a volume's first files in the page cache, for a node that does not
	// outlive a reboot. SingleUse does that only for the layers, if the container never starts again.
	NoSync, SingleUse bool `json:",omitempty"`
	// NoProc gives the container no PID namespace, and the machine's /proc instead of a new one. It is for machines that
	// mask parts of /proc, where the kernel refuses a new one.
	NoProc bool
	// OwnCgroup gives a command that starts in its own cgroup a cgroup namespace, so that /sys/fs/cgroup has its limits.
	OwnCgroup bool
	// Step is not nil for a step of a build, whose root gets none of ovnd's files, and is mounted only once.
	Step *Step
	// Users has an effect only with one user ID.
	Users owners.Emulation
}

// A File is mounted in the container's root. It exists only in memory.
type File struct {
	Path string
	Data []byte
	Mode fs.FileMode
	// UID and GID are the owner if the container has several user IDs.
	UID, GID int
}

// A Mount mounts a file or directory of the machine, or a file system in memory, in the
// container's root.
type Mount struct {
	Source   string // empty: a tmpfs
	Subpath  string // part of Source to mount; empty: all. Links cannot lead out of Source.
	Target   string
	ReadOnly bool
	Options  string // of a tmpfs; without a mode it has that of the image's directory
	Exec     bool   // of a tmpfs: programs in it may be executed
	// CopyUp copies the image's files at Target into an empty source directory, as for a
	// new volume.
	CopyUp bool
	// Entry makes Target a link to the entry of this name in the directory Source. The
	// link stays valid when the entry is replaced, for example a socket by a restart of
	// its server.
	Entry string
	// Lender has the files of a tmpfs already.
	Lender model.Lender

	owners bool // CopyUp keeps them
	sync   bool // CopyUp waits for the disk
}

const (
	defaultShmSize = 64 << 20
	defaultNoExec  = unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOEXEC
	// memoryDir contains files in memory until they are mounted at their paths.
	memoryDir = "/dev/.files"
	// mountSource is the source of these files in mountinfo. It tells a container of ovnd
	// from others.
	mountSource = "ovnd"
	// spareMemory is by how many bytes a container's files in memory may grow.
	spareMemory = 1 << 20
)

// MountCapabilities are the capabilities that Mount needs in the user namespace that
// owns the mount namespace. All but the first are for the overlay: it keeps using the
// capabilities of the process that mounted it, in a directory without permissions.
var MountCapabilities = []uintptr{
	unix.CAP_SYS_ADMIN, unix.CAP_DAC_OVERRIDE, unix.CAP_DAC_READ_SEARCH, unix.CAP_FOWNER, unix.CAP_FSETID,
	unix.CAP_CHOWN, unix.CAP_MKNOD, unix.CAP_SETFCAP,
}

// Mount makes r the root file system of this process's mount namespace, which no other
// process may share. After that the machine's files cannot be reached.
func (r *Root) Mount() error {
	leaveKeyring()
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
		return fmt.Errorf("make mounts private: %w", err)
	}
	if err := r.Step.mountSources(); err != nil {
		return err
	}
	private := r.privateEntries()
	sources, err := openSources(r.Mounts)
	defer sys.CloseFDs(sources)
	if err != nil {
		return err
	}
	var programs *replacements
	if !r.RealIDs && !r.ShowsOwners() {
		if programs, err = openReplacements(r.Dir, r.ownDir()); err != nil {
			return fmt.Errorf("replacements for su and gosu: %w", err)
		}
		defer programs.close()
	}
	root, err := r.mountLayers(programs)
	if err != nil {
		return err
	}
	if err := errors.Join(r.mountProc(root), r.mountSys(root), r.mountDev(root), r.mountSpareDir(root)); err != nil {
		return err
	}
	if err := pivot(root); err != nil {
		return err
	}
	files, err := r.writeFiles() // before a mount may cover /dev
	defer sys.CloseFDs(files)
	if err != nil {
		return err
	}
	for _, step := range []func() error{
		r.stageProcMounts,
		func() error { return r.attachMounts(sources, private) },
		func() error { return makeTarget(r.WorkDir, true) },
		r.markAsContainer,
		func() error { return r.attachFiles(files) },
		func() error { return r.adaptToOneUser(programs) },
		r.makeReadOnly,
	} {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

// markAsContainer creates the file by which programs recognise a container. Docker's build steps have none.
func (r *Root) markAsContainer() error {
	if r.Step != nil {
		return nil
	}
	return makeTarget("/.dockerenv", false)
}

// leaveKeyring gives this thread, and the container's processes, a session keyring of their
// own: that of the node's user may have keys. Where that is forbidden it is so for the
// container too.
func leaveKeyring() {
	_, _, _ = unix.Syscall(unix.SYS_KEYCTL, unix.KEYCTL_JOIN_SESSION_KEYRING, 0, 0)
}

// adaptToOneUser adapts the root for programs of the image that expect several users.
func (r *Root) adaptToOneUser(programs *replacements) error {
	if programs == nil {
		return nil
	}
	if err := programs.place(); err != nil {
		return fmt.Errorf("replacements for su and gosu: %w", err)
	}
	return configureAPT()
}

// MountFiles makes only layers and mounts the root of this process's mount namespace, for
// the files of a container that does not run. They include the working directory, which
// Docker creates with the container.
func (r *Root) MountFiles() error {
	private := r.privateEntries()
	sources, err := openSources(r.Mounts)
	defer sys.CloseFDs(sources)
	if err != nil {
		return err
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
		return fmt.Errorf("make mounts private: %w", err)
	}
	root, err := r.mountLayers(nil)
	if err != nil {
		return err
	}
	if err := errors.Join(r.mountSpareDir(root), pivot(root)); err != nil {
		return err
	}
	return errors.Join(r.attachMounts(sources, private), makeTarget(r.WorkDir, true))
}

func (r *Root) makeReadOnly() error {
	if !r.ReadOnly {
		return nil
	}
	if err := sys.RestrictMount(unix.AT_FDCWD, "/", unix.MS_RDONLY|unix.MS_NODEV, 0); err != nil {
		return fmt.Errorf("make the root read-only: %w", err)
	}
	return nil
}

// mountLayers mounts the layers as one file system and returns its path. programs may be nil.
func (r *Root) mountLayers(programs *replacements) (root string, err error) {
	if r.Copy && r.Step == nil {
		if root, err = r.copyLayers(); err != nil {
			return "", err
		}
		return root, programs.write([]string{root}, root)
	}
	stack := layers.Stack{Layers: r.Layers, Dir: r.Dir, Volatile: r.Step != nil, Copy: r.Copy}
	if err := programs.addLayer(&stack); err != nil {
		return "", fmt.Errorf("replacements for su and gosu: %w", err)
	}
	return stack.Root(), stack.Mount()
}

func (r *Root) mountProc(root string) error {
	dir, err := systemDir(root, "proc")
	if err != nil {
		return err
	}
	if r.NoProc {
		err = unix.Mount("/proc", dir, "", unix.MS_BIND|unix.MS_REC, "") // with the mounts that mask it
	} else {
		err = unix.Mount("proc", dir, "proc", defaultNoExec|inode.AtimeFlags("/proc"), "")
	}
	if err != nil {
		return fmt.Errorf("mount /proc: %w", err)
	}
	return nil
}

// pivot makes dir, a mount point, the root directory, and unmounts the old one.
func pivot(dir string) error {
	if err := unix.Chdir(dir); err != nil {
		return err
	}
	// The old root is mounted on top of the new one, and then unmounted.
	if err := unix.PivotRoot(".", "."); err != nil {
		if err = fmt.Errorf("pivot_root: %w", err); errors.Is(err, fs.ErrPermission) { // Docker's profile denies it even with CAP_SYS_ADMIN
			return sys.ExplainNamespaces(err, sys.ProcSys)
		}
		return err
	}
	if err := unix.Unmount(".", unix.MNT_DETACH); err != nil {
		return fmt.Errorf("unmount the machine's files: %w", err)
	}
	return unix.Chdir("/")
}

// openSources opens detached copies of the mounts' sources, because the machine's files
// will not be visible later. The descriptor of a tmpfs is -1.
func openSources(mounts []Mount) (fds []int, err error) {
	for _, m := range mounts {
		fd := -1
		if m.Source != "" {
			if fd, err = m.openSource(); err != nil {
				return fds, fmt.Errorf("mount %s on %s: %w", filepath.Join(m.Source, m.Subpath), m.Target, err)
			}
		}
		fds = append(fds, fd)
	}
	return fds, nil
}

// openSource returns a copy of the mount at the source.
func (m *Mount) openSource() (int, error) {
	const flags = unix.OPEN_TREE_CLONE | unix.OPEN_TREE_CLOEXEC | unix.AT_RECURSIVE
	if m.Subpath == "" {
		return unix.OpenTree(unix.AT_FDCWD, m.Source, flags)
	}
	dir, err := unix.Open(m.Source, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return -1, err
	}
	defer unix.Close(dir) //nolint:errcheck // only a place
	fd, err := unix.Openat2(dir, m.Subpath, &unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: unix.RESOLVE_BENEATH | unix.RESOLVE_NO_MAGICLINKS})
	if err != nil {
		return -1, err
	}
	defer unix.Close(fd) //nolint:errcheck // only a place
	return unix.OpenTree(fd, "", flags|unix.AT_EMPTY_PATH)
}

// attachMounts mounts the sources of r.Mounts at their targets.
func (r *Root) attachMounts(sources []int, private [][]string) error {
	for i, m := range r.Mounts {
		m.owners, m.sync = r.RealIDs, !r.NoSync
		if err := m.attach(sources[i], private[i]); err != nil {
			return fmt.Errorf("mount on %s: %w", m.Target, err)
		}
	}
	return nil
}

func (m *Mount) attach(source int, private []string) error {
	switch {
	case source < 0:
		return m.attachTmpfs()
	case m.Entry != "":
		return m.attachEntry(source)
	}
	isDir, err := isDirectory(source)
	if err != nil {
		return err
	}
	target, err := openTarget(m.Target, isDir)
	if err != nil {
		return err
	}
	defer unix.Close(target) //nolint:errcheck // only a place
	if same, err := isDirectory(target); err != nil || same != isDir {
		return errors.Join(err, otherKind(m.Source))
	}
	if m.CopyUp && isDir {
		if err := layers.CopyUp(target, source, m.owners, m.sync); err != nil {
			return fmt.Errorf("copy the image's files: %w", err)
		}
	}
	if err := errors.Join(mountOn(target, source), hidePrivate(source, private)); err != nil || !m.ReadOnly {
		return err
	}
	return makeReadOnly(source, m.Target, unix.AT_RECURSIVE)
}

func (m *Mount) attachTmpfs() error {
	// As in Docker, the permissions are those of an existing directory.
	mode := uint32(0o1777)
	var st unix.Stat_t
	if existing, err := OpenFolder(m.Target); err == nil {
		if err := errors.Join(unix.Fstat(int(existing.Fd()), &st), existing.Close()); err != nil {
			return err
		}
		mode = st.Mode & 0o7777
	}
	target, err := openTarget(m.Target, true)
	if err != nil {
		return err
	}
	defer unix.Close(target) //nolint:errcheck // only a place
	flags := uintptr(defaultNoExec)
	if m.Exec {
		flags &^= unix.MS_NOEXEC
	}
	if m.Lender.PID != 0 {
		err = errors.Join(mountOn(target, m.Lender.FD), unix.Close(m.Lender.FD))
	} else {
		err = mountTmpfs(target, flags, strings.TrimSuffix(fmt.Sprintf("mode=%o,%s", mode, m.Options), ","))
	}
	if err != nil || !m.ReadOnly && m.Lender.PID == 0 {
		return err
	}
	if m.ReadOnly { // only this mount, because another container may write
		flags |= unix.MS_RDONLY
	}
	return os.NewSyscallError("remount", unix.Mount("", m.Target, "", unix.MS_REMOUNT|unix.MS_BIND|flags, ""))
}

// makeReadOnly makes the mount that is attached at path read-only, and with AT_RECURSIVE also those below it.
func makeReadOnly(mount int, path string, scope uint) error {
	return sys.RestrictMount(mount, path, unix.MS_RDONLY, scope)
}

// CheckKind returns an error, in Docker's words, if the source of a mount is a directory and
// its target is not, or the reverse.
func CheckKind(source string, isDir bool, target string) error {
	if st, err := os.Stat(target); err != nil || st.IsDir() == isDir {
		return nil // other errors are found when it is mounted
	}
	return otherKind(source)
}

func otherKind(source string) error {
	return fmt.Errorf("%s: Are you trying to mount a directory onto a file (or vice-versa)? Check if the specified host path exists and is the expected type", source)
}
