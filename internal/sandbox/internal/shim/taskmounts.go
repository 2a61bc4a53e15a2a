package shim

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/sandbox/container"
	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
)

// stageTask adds a task's files and creates the targets of its mounts.
func stageTask(t *protocol.Task, ts *targets) error {
	if t == nil {
		return nil
	}
	for i, m := range t.Mounts {
		if err := ts.stageEntry(i, &m); err != nil {
			return fmt.Errorf("bind mount of %s on %s: %w", m.Source, m.Target, err)
		}
		if below(m.Target, staging) {
			continue // it belongs to the user: see bindMount
		}
		if hasEntryTarget(&m) {
			continue
		}
		if _, err := ts.make(m.Target, ts.sources[i].isDir); err != nil {
			return fmt.Errorf("bind mount of %s on %s: %w", m.Source, m.Target, err)
		}
	}
	for i, f := range t.Files {
		if err := putFile(&f, ts, filepath.Join(staging, fmt.Sprintf("file%d", i))); err != nil {
			return fmt.Errorf("secret or config %s: %w", f.Target, err)
		}
	}
	return nil
}

// below reports whether path is in the directory dir.
func below(path, dir string) bool {
	return strings.HasPrefix(filepath.Clean(path)+"/", dir+"/")
}

// bindMounts makes a task's mounts.
func bindMounts(t *protocol.Task, sources []mountSource) error {
	if t == nil {
		return nil
	}
	for i, m := range t.Mounts {
		if err := bindMount(&m, sources[i]); err != nil {
			return fmt.Errorf("bind mount of %s on %s: %w", m.Source, m.Target, err)
		}
	}
	return nil
}

func bindMount(m *protocol.Mount, from mountSource) error {
	defer from.close()
	if below(m.Target, staging) {
		if err := makeTarget(m, from.isDir); err != nil {
			return err
		}
	}
	if m.Entry != "" {
		return from.bindEntry(m.Target)
	}
	if err := container.CheckKind(m.Source, from.isDir, m.Target); err != nil {
		return err
	}
	if err := attachMount(from.fd, m.Target); err != nil {
		return err
	}
	if !m.ReadOnly {
		return nil
	}
	if err := sys.RestrictMount(from.fd, m.Target, unix.MS_RDONLY, unix.AT_RECURSIVE); err != nil {
		return fmt.Errorf("make it read-only: %w", err)
	}
	return nil
}

// makeTarget creates the target of a mount if it does not exist.
func makeTarget(m *protocol.Mount, isDir bool) error {
	if err := container.CheckTarget(m.Target); err != nil {
		return err
	}
	if _, err := os.Stat(m.Target); err == nil || hasEntryTarget(m) {
		return nil
	}
	if isDir {
		return os.MkdirAll(m.Target, 0o755)
	}
	return emptyFile(m.Target)
}

// emptyFile creates a file to mount on, unless it exists.
func emptyFile(path string) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDONLY, 0o600)
	if err != nil {
		return err
	}
	return f.Close()
}

// putFile creates the file at its target, through the temporary file tmp.
func putFile(f *protocol.File, ts *targets, tmp string) error {
	if below(f.Target, staging) {
		return fmt.Errorf("its target is in %s, which is shared with the host: choose another target", staging)
	}
	if err := os.WriteFile(tmp, f.Data, f.Mode.Perm()); err != nil {
		return err
	}
	if err := os.Chmod(tmp, f.Mode.Perm()); err != nil { // regardless of the umask
		return err
	}
	target, err := ts.make(f.Target, false)
	if err != nil {
		return err
	}
	return unix.Mount(tmp, target, "", unix.MS_BIND, "")
}
