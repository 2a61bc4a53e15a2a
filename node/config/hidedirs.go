package config

import (
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/sandbox/container"
)

// A taskView is the mount namespace of a running task, named by one of its
// processes.
type taskView struct{ pid int }

// tasksWithout returns the mount namespaces of this user's tasks: those of containers, and
// those in which the directory dir is hidden, at its own path or in a bind mount. Commands of
// `ovnd run` see dir and are not among them, nor are containers of other engines.
func tasksWithout(dir string) []taskView {
	ownMounts := readMounts("self")
	seen := map[string]bool{namespace("self", "mnt"): true, "": true}
	entries, _ := os.ReadDir("/proc")
	var list []taskView
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil {
			continue
		}
		ns := namespace(e.Name(), "mnt") // empty for processes of other users
		if seen[ns] {
			continue
		}
		seen[ns] = true
		v := taskView{pid}
		isolated := v.isContainer(ownMounts) || v.hides(dir)
		if isolated && !v.sharesUserNamespace() {
			list = append(list, v)
		}
	}
	return list
}

// hides reports whether another file system covers dir in the namespace.
func (v taskView) hides(dir string) bool {
	var own unix.Stat_t
	if err := unix.Stat(dir, &own); err != nil {
		return false
	}
	return slices.ContainsFunc(v.placesOf(dir), func(path string) bool {
		var theirs unix.Stat_t
		return unix.Stat(filepath.Join("/proc", strconv.Itoa(v.pid), "root", path), &theirs) == nil && theirs.Dev != own.Dev
	})
}

// isContainer reports whether the namespace is that of a container of ovnd, other than one in
// which this node runs with the mounts own.
func (v taskView) isContainer(own []*mountinfo.Info) bool {
	return slices.ContainsFunc(readMounts(strconv.Itoa(v.pid)), func(m *mountinfo.Info) bool {
		return container.IsOwnMount(m.FSType, m.Source, m.VFSOptions) &&
			!slices.ContainsFunc(own, func(o *mountinfo.Info) bool { return o.Major == m.Major && o.Minor == m.Minor })
	})
}

func namespace(pid, kind string) string {
	name, _ := os.Readlink(filepath.Join("/proc", pid, "ns", kind))
	return name
}

// openOwner opens the user namespace that owns the mount namespace. The process itself may
// be in one below it, which has no rights over the mounts.
func (v taskView) openOwner() (fd int, err error) {
	mounts, err := v.open("ns/mnt")
	if err != nil {
		return -1, err
	}
	defer unix.Close(mounts) //nolint:errcheck // nothing was written
	fd, err = unix.IoctlRetInt(mounts, unix.NS_GET_USERNS)
	return fd, os.NewSyscallError("find the task's user namespace", err)
}

// sharesUserNamespace reports whether the node's own user namespace owns the mounts. Each task
// has another. A mount there might propagate to the node.
func (v taskView) sharesUserNamespace() bool {
	owner, err := v.openOwner()
	if err != nil {
		return false
	}
	defer unix.Close(owner) //nolint:errcheck // nothing was written
	var own, theirs unix.Stat_t
	return unix.Stat("/proc/self/ns/user", &own) == nil && unix.Fstat(owner, &theirs) == nil && own.Ino == theirs.Ino
}

// open opens a file in the process's directory of /proc.
func (v taskView) open(name string) (fd int, err error) {
	path := filepath.Join("/proc", strconv.Itoa(v.pid), name)
	if fd, err = unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0); err != nil {
		return -1, &os.PathError{Op: "open", Path: path, Err: err}
	}
	return fd, nil
}

// hide puts an empty file system over each of the directories, inner ones first,
// wherever the task sees them.
func (v taskView) hide(dirs ...string) error {
	var fds [3]int // of the user namespace, the mount namespace and the root directory
	var err error
	if fds[0], err = v.openOwner(); err != nil {
		return err
	}
	defer unix.Close(fds[0]) //nolint:errcheck // nothing was written
	for i, name := range []string{"ns/mnt", "root"} {
		if fds[i+1], err = v.open(name); err != nil {
			return err
		}
		defer unix.Close(fds[i+1]) //nolint:errcheck // nothing was written
	}
	var paths []*byte
	for _, dir := range dirs {
		for _, path := range v.pathsOf(dir) {
			p, err := unix.BytePtrFromString(strings.TrimPrefix(path, "/"))
			if err != nil {
				return err
			}
			paths = append(paths, p)
		}
	}
	if len(paths) == 0 {
		return nil
	}
	return mountInNamespaces(fds, paths)
}

// pathsOf returns the paths by which the task sees a directory: bind mounts may show
// it at several places.
func (v taskView) pathsOf(dir string) []string {
	want, err := os.Stat(dir)
	if err != nil {
		return nil
	}
	var paths []string
	seen := make(map[string]bool)
	for _, path := range v.placesOf(dir) {
		got, err := os.Stat(filepath.Join("/proc", strconv.Itoa(v.pid), "root", path))
		if err == nil && os.SameFile(got, want) && !seen[path] {
			seen[path] = true
			paths = append(paths, path)
		}
	}
	return paths
}

// placesOf returns the paths at which the task has a directory, unless another mount covers it.
func (v taskView) placesOf(dir string) []string {
	device, inner := locate(readMounts("self"), dir)
	places := []string{dir}
	for _, m := range readMounts(strconv.Itoa(v.pid)) {
		if rest, ok := strings.CutPrefix(inner+"/", strings.TrimSuffix(m.Root, "/")+"/"); ok && [2]int{m.Major, m.Minor} == device {
			places = append(places, filepath.Join(m.Mountpoint, rest))
		}
	}
	return places
}

// readMounts returns the mounts of a process, or none if it has ended.
func readMounts(pid string) []*mountinfo.Info {
	f, err := os.Open(filepath.Join("/proc", pid, "mountinfo"))
	if err != nil {
		return nil
	}
	defer f.Close()
	list, _ := mountinfo.GetMountsFromReader(f, nil)
	return list
}

// locate returns the numbers of the device that holds dir, and the path of dir there.
func locate(mounts []*mountinfo.Info, dir string) (device [2]int, inner string) {
	longest := -1
	if resolved, err := filepath.EvalSymlinks(dir); err == nil {
		dir = resolved
	}
	for _, m := range mounts {
		rest, ok := strings.CutPrefix(dir+"/", strings.TrimSuffix(m.Mountpoint, "/")+"/")
		if ok && len(m.Mountpoint) >= longest { // of two mounts on one path the later one is visible
			longest, device, inner = len(m.Mountpoint), [2]int{m.Major, m.Minor}, filepath.Join(m.Root, rest)
		}
	}
	return device, inner
}
