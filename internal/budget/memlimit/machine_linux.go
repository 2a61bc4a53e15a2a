package memlimit

import (
	"math"
	"os"
	"path"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// A ReadFunc returns the text of a file without space around it, or "". name is relative to the root directory.
type ReadFunc func(name string) string

// AvailableMemory returns the bytes of memory that this process can have, and whether a control group
// sets that limit instead of the machine.
func AvailableMemory(read ReadFunc) (size uint64, byGroup bool, err error) {
	var info unix.Sysinfo_t
	if err := unix.Sysinfo(&info); err != nil {
		return 0, false, err
	}
	size = info.Totalram * uint64(info.Unit)
	for _, dir := range ControlGroups(read, "memory") {
		for _, name := range []string{"memory.max", "memory.limit_in_bytes"} {
			if v, err := strconv.ParseUint(read(path.Join(dir, name)), 10, 64); err == nil && v < size {
				size, byGroup = v, true
			}
		}
	}
	return size, byGroup, nil
}

// ControlGroups returns the directories of a controller, from this process's control group
// upwards.
func ControlGroups(read ReadFunc, controller string) []string {
	var dirs []string
	for line := range strings.Lines(read("proc/self/cgroup")) {
		// ID:controllers:path, cgroups(7)
		f := strings.SplitN(strings.TrimSpace(line), ":", 3)
		if len(f) != 3 {
			continue
		}
		var top string
		switch {
		case f[1] == "":
			top = "sys/fs/cgroup"
		case strings.Contains(","+f[1]+",", ","+controller+","):
			top = path.Join("sys/fs/cgroup", controller)
		default:
			continue
		}
		for p := path.Join("/", f[2]); ; p = path.Dir(p) {
			dirs = append(dirs, path.Join(top, p))
			if p == "/" {
				break
			}
		}
	}
	return dirs
}

// Available returns the bytes that the machine or this process's cgroup has.
func Available() uint64 {
	size, _, err := AvailableMemory(func(name string) string {
		text, _ := os.ReadFile("/" + name) // most groups have no such file
		return strings.TrimSpace(string(text))
	})
	if err != nil {
		return math.MaxInt64
	}
	return size
}
