package shim

import (
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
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

// setSysctls sets kernel parameters of this network namespace and of this IPC namespace.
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
		if errors.Is(err, fs.ErrPermission) && model.IsIPCSysctl(name) {
			err = checkIPCLimit(path, t.Sysctls[name])
		}
		if errors.Is(err, unix.EROFS) {
			err = checkReadOnly(path, t.Sysctls[name])
		}
		if err != nil {
			return fmt.Errorf("--sysctl %s=%s: %w", name, t.Sysctls[name], err)
		}
	}
	return nil
}

// checkReadOnly accepts a read-only sysctl if it already has the requested value.
func checkReadOnly(path, value string) error {
	if text, _ := os.ReadFile(path); !slices.Equal(strings.Fields(string(text)), strings.Fields(value)) {
		return errors.New(`the container around ovnd has made /proc/sys read-only: see "ovnd doctor", or leave it out`)
	}
	return nil
}

// checkIPCLimit accepts a limit that this process may not set, if the namespace has a higher one. Only the namespace's
// user 0 may set it, which a container with one user lacks. Programs ask for these limits in order to raise them.
func checkIPCLimit(path, value string) error {
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	have, want := strings.Fields(string(text)), strings.Fields(value)
	isEnough := slices.EqualFunc(have, want, func(a, b string) bool {
		limit, _ := strconv.ParseUint(a, 10, 64) // the kernel has written it
		wanted, err := strconv.ParseUint(b, 10, 64)
		return err == nil && wanted <= limit
	})
	if !isEnough {
		return fmt.Errorf(`it is %s, and only a node with subordinate IDs on a recent kernel can raise it: see "ovnd doctor", or leave it out`, strings.Join(have, " "))
	}
	return nil
}

// isAllGroups reports whether a range of group IDs has all that images use.
func isAllGroups(value string) bool {
	var first, last uint32
	_, err := fmt.Sscan(value, &first, &last)
	return err == nil && first == 0 && last >= math.MaxUint16
}
