// Package allowance finds out how much memory and CPU time this process may use, and which operations a container around
// it forbids.
package allowance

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

// ReadMemory returns the bytes of memory that this process can have, and whether a control group
// sets that limit instead of the machine.
func ReadMemory(read ReadFunc) (size uint64, byGroup bool, err error) {
	var info unix.Sysinfo_t
	if err := unix.Sysinfo(&info); err != nil {
		return 0, false, err
	}
	size = info.Totalram * uint64(info.Unit)
	for _, dir := range controlGroups(read, "memory") {
		for _, name := range []string{"memory.max", "memory.limit_in_bytes"} { // cgroup v2 and v1
			if v, err := strconv.ParseUint(read(path.Join(dir, name)), 10, 64); err == nil && v < size {
				size, byGroup = v, true
			}
		}
	}
	return size, byGroup, nil
}

// controlGroups returns the directories of a controller, from this process's control group up to the root. The limits
// of all these groups apply to the process, so callers take the lowest.
func controlGroups(read ReadFunc, controller string) []string {
	var dirs []string
	for line := range strings.Lines(read("proc/self/cgroup")) {
		// ID:controllers:path, cgroups(7)
		f := strings.SplitN(strings.TrimSpace(line), ":", 3)
		if len(f) != 3 {
			continue
		}
		var top string
		switch {
		case f[1] == "": // cgroup v2 has one tree for all controllers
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

// Memory returns the bytes that the machine or this process's cgroup has.
func Memory() uint64 {
	size, _, err := ReadMemory(readFile)
	if err != nil {
		return math.MaxInt64
	}
	return size
}

// ReadCPUQuota returns the quota in CPUs, +Inf without one.
func ReadCPUQuota(read ReadFunc) float64 {
	least := math.Inf(1)
	for _, dir := range controlGroups(read, "cpu") {
		quota, period := "", ""
		if f := strings.Fields(read(path.Join(dir, "cpu.max"))); len(f) == 2 {
			quota, period = f[0], f[1]
		} else {
			quota, period = read(path.Join(dir, "cpu.cfs_quota_us")), read(path.Join(dir, "cpu.cfs_period_us"))
		}
		q, err1 := strconv.ParseFloat(quota, 64)
		p, err2 := strconv.ParseFloat(period, 64)
		if err1 == nil && err2 == nil && q > 0 && p > 0 {
			least = min(least, q/p)
		}
	}
	return least
}

// CPUQuota is [ReadCPUQuota] for this machine.
func CPUQuota() float64 { return ReadCPUQuota(readFile) }

func readFile(name string) string {
	text, _ := os.ReadFile("/" + name) // most groups have no such file
	return strings.TrimSpace(string(text))
}
