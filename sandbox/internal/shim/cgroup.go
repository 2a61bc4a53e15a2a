package shim

import (
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/sandbox/internal/protocol"
)

// openCgroup opens the task's cgroup, if it has one.
func openCgroup(cfg *config) ([]*os.File, error) {
	if cfg.Task == nil || cfg.Task.Cgroup == "" {
		return nil, nil
	}
	fd, err := unix.Open(cfg.Task.Cgroup, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("cgroup of the task: %w", &os.PathError{Op: "open", Path: cfg.Task.Cgroup, Err: err})
	}
	return []*os.File{os.NewFile(uintptr(fd), cfg.Task.Cgroup)}, nil
}

// takeOwn stores the last descriptors, which are for the commands, in cfg and returns
// the others.
func takeOwn(cfg *config, fds []int) []int {
	take := func() int {
		last := fds[len(fds)-1]
		fds = fds[: len(fds)-1 : len(fds)-1]
		return last
	}
	if cfg.Task != nil && cfg.Task.Cgroup != "" {
		cfg.cgroup = take()
	}
	if c := cfg.Container(); c != nil && c.IDs != nil {
		cfg.users = take()
	}
	return fds
}

// setSysctls sets kernel parameters of this network namespace.
func setSysctls(t *protocol.Task) error {
	if t == nil {
		return nil
	}
	names := make([]string, 0, len(t.Sysctls))
	for name := range t.Sysctls {
		names = append(names, name)
	}
	slices.Sort(names)
	for _, name := range names {
		if name == "net.ipv4.ping_group_range" && isAllGroups(t.Sysctls[name]) {
			continue // the default; the kernel refuses IDs that this namespace lacks
		}
		path := filepath.Join("/proc/sys", strings.ReplaceAll(name, ".", "/"))
		f, err := os.OpenFile(path, os.O_WRONLY, 0)
		if err == nil {
			_, err = f.WriteString(t.Sysctls[name])
			err = errors.Join(err, f.Close())
		}
		if err != nil {
			return fmt.Errorf("--sysctl %s=%s: %w", name, t.Sysctls[name], err)
		}
	}
	return nil
}

// isAllGroups reports whether a range of group IDs has all that images use.
func isAllGroups(value string) bool {
	var first, last uint32
	_, err := fmt.Sscan(value, &first, &last)
	return err == nil && first == 0 && last >= math.MaxUint16
}
