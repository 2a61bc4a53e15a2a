package shim

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/image/owners"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox/container"
	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
)

// openUsers creates the user namespace for a container's commands if the container has
// several user IDs.
func (cfg *config) openUsers() ([]*os.File, error) {
	if cfg.RealIDs() {
		f, err := cfg.Container().IDs.CommandNamespace()
		return []*os.File{f}, err
	}
	return nil, nil
}

// setupRoot sets up this process's network and mount namespaces for the container.
func setupRoot(c *protocol.Container, cfg *config) error {
	if err := resetInherited(); err != nil {
		return err
	}
	if cfg.Check {
		if err := prepareCheck(cfg); err != nil {
			return err
		}
	}
	if c.Root.ShowsOwners() && c.IDs == nil {
		if err := os.MkdirAll(c.Root.Dir, 0o755); err != nil {
			return err
		}
		inodes, err := os.OpenFile(filepath.Join(c.Root.Dir, owners.InodesFile), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
		if err != nil {
			return err
		}
		cfg.inodes = inodes
	}
	root := containerRoot(c, cfg)
	if err := receiveLent(root.Mounts); err != nil {
		return fmt.Errorf("receive the tmpfs of another container: %w", err)
	}
	if protocol.HasOwnNetwork(&cfg.Spec) {
		return container.EnterNewNetwork(c.IDs, root.Mount)
	}
	return root.Mount()
}

// receiveLent sets the descriptors of the mounts that other containers lend.
func receiveLent(mounts []container.Mount) error {
	if !slices.ContainsFunc(mounts, func(m container.Mount) bool { return m.Lender.PID != 0 }) {
		return nil
	}
	control, err := protocol.InheritedConn(protocol.DupCloexec(protocol.ControlFD), "control socket")
	if err != nil {
		return err
	}
	defer func() { _ = control.Close() }()
	_, fds, err := control.Receive()
	for i := range mounts {
		if m := &mounts[i]; m.Lender.PID != 0 && len(fds) > 0 { // without one the mount fails
			m.Lender.FD, fds = fds[0], fds[1:]
		}
	}
	return err
}

// keptCapabilities returns the bits of the capabilities that the shim needs after the setup. With emulated owners it reads and
// creates files for the container's root, whatever their modes are.
func (cfg *config) keptCapabilities() uint32 {
	if cfg.inodes == nil {
		return 0
	}
	return 1 << unix.CAP_DAC_OVERRIDE
}

// containerRoot returns the container's root with the files and mounts of the task. A mount at the
// path of one of the sandbox's own files replaces that file.
func containerRoot(c *protocol.Container, cfg *config) container.Root {
	root := c.Root
	root.ID = cfg.Spec.ID
	root.Private, root.RealIDs = cfg.Task.Private, c.IDs != nil
	root.OwnCgroup = root.OwnCgroup && cfg.Task.Cgroup != ""
	root.Mounts = slices.Clone(root.Mounts)
	for _, m := range cfg.Task.Mounts {
		root.Mounts = append(root.Mounts, container.Mount{Source: m.Source, Target: m.Target, ReadOnly: m.ReadOnly, Entry: m.Entry})
	}
	for name, content := range map[string][]byte{
		"/etc/hosts": hostsFile(&cfg.Spec), "/etc/resolv.conf": cfg.Spec.ResolvConf, "/etc/hostname": []byte(model.Hostname(&cfg.Spec) + "\n"),
	} {
		mounted := slices.ContainsFunc(root.Mounts, func(m container.Mount) bool { return filepath.Clean(m.Target) == name })
		if content != nil && !mounted {
			root.Files = append(root.Files, container.File{Path: name, Data: content, Mode: 0o644})
		}
	}
	for _, f := range cfg.Task.Files {
		root.Files = append(root.Files, container.File{Path: f.Target, Data: f.Data, Mode: f.Mode, UID: f.UID, GID: f.GID})
	}
	return root
}

// forkExec starts the task's command, or a program that Exec runs beside it. For such a program, user is set if it differs
// from the task's user.
func (cfg *config) forkExec(user, path string, args []string, attr *syscall.ProcAttr) (pid int, err error) {
	limits, err := taskLimits(cfg.Task)
	if err != nil {
		return 0, err
	}
	if cfg.Task != nil && cfg.Task.Cgroup != "" {
		attr.Sys.UseCgroupFD, attr.Sys.CgroupFD = true, cfg.cgroup
	}
	c := cfg.Container()
	if c == nil {
		workdir, err := container.OpenFolder(attr.Dir)
		if err != nil {
			return 0, workdirError(err)
		}
		defer func() { _ = workdir.Close() }()
		attr.Dir = fmt.Sprintf("/proc/self/fd/%d", workdir.Fd())
		return container.StartLimited(limits, path, args, attr)
	}
	id, err := container.LookupUser(cmp.Or(user, c.User))
	if err == nil {
		err = id.AddGroups(c.Groups)
	}
	if err != nil {
		return 0, &protocol.ExitError{Code: protocol.ExitFailure, Err: err}
	}
	id.Inodes, id.Warnings, id.NoProc = cfg.inodes, cfg.warnings, c.Root.NoProc
	id.FixedIDs, id.HasVolumes = c.Root.Users == owners.EmulateNone, c.Root.Step == nil
	id.KeepsCapabilities = c.Root.Users == owners.EmulateIDsInPlace
	if c.IDs != nil {
		id.Namespace = cfg.users
	}
	if cfg.first != nil {
		id.Beside = cfg.first
		return c.Confinement.Start(id, limits, path, args, attr)
	}
	first, err := c.Confinement.StartFirst(id, limits, path, args, attr)
	if err != nil {
		return 0, err
	}
	cfg.first = first
	return first.PID, nil
}
