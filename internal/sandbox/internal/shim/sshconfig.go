package shim

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// ssh reads an included configuration file only if its owner is root or its user
// (read_config_file_depth in OpenSSH's readconf.c). In a sandbox root's files have
// another owner, because a user namespace without privileges maps only one user. So ssh
// would refuse the machine's own configuration, and scp, rsync and git would fail. The
// sandbox therefore gets copies of these files that belong to the user.

const (
	systemSSH = "/etc/ssh"
	// maxSSHConfigs and maxSSHConfig limit the number and the size of the copies.
	maxSSHConfigs = 256
	maxSSHConfig  = 1 << 20 // bytes
)

// An sshConfig creates the copies.
type sshConfig struct {
	dir  string          // for the copies
	seen map[string]bool // resolved paths
}

// stageSSHConfig mounts copies over ssh's configuration files if these belong to
// another user. dir is created for the copies.
func stageSSHConfig(dir string, env []string) error {
	if err := os.Mkdir(dir, 0o755); err != nil {
		return err
	}
	c := sshConfig{dir: dir, seen: make(map[string]bool)}
	if err := c.add(filepath.Join(systemSSH, "ssh_config"), systemSSH); err != nil {
		return fmt.Errorf("configuration of ssh: %w", err)
	}
	for _, kv := range env {
		home, ok := strings.CutPrefix(kv, "HOME=")
		if !ok || home == "" {
			continue
		}
		// Home Manager and similar tools make it a link to a file of root.
		own := filepath.Join(home, ".ssh", "config")
		if target := resolved(own); below(target, "/nix/store") || below(target, "/gnu/store") {
			if err := c.add(own, filepath.Dir(own)); err != nil {
				return fmt.Errorf("configuration of ssh: %w", err)
			}
		}
	}
	return nil
}

// add replaces a file, and the files that it includes, by copies. Names of included
// files are relative to base. Unreadable files are left to ssh, which reports them.
func (c *sshConfig) add(path, base string) error {
	target := resolved(path)
	st, err := os.Stat(target)
	if err != nil || !st.Mode().IsRegular() || st.Size() > maxSSHConfig || c.seen[target] || len(c.seen) >= maxSSHConfigs {
		return nil
	}
	c.seen[target] = true
	content, err := os.ReadFile(target)
	if err != nil {
		return nil
	}
	if foreignOwner(st) {
		copied := filepath.Join(c.dir, fmt.Sprint(len(c.seen)))
		if err := os.WriteFile(copied, content, 0o600); err != nil {
			return err
		}
		if err := os.Chmod(copied, st.Mode().Perm()); err != nil { // whatever the umask
			return err
		}
		if err := mount(copied, target, "", unix.MS_BIND, ""); err != nil {
			return err
		}
	}
	for _, pattern := range included(content) {
		if !filepath.IsAbs(pattern) {
			pattern = filepath.Join(base, pattern)
		}
		files, _ := filepath.Glob(pattern) // ssh tells what is wrong with a pattern
		for _, f := range files {
			if err := c.add(f, base); err != nil {
				return err
			}
		}
	}
	return nil
}

// foreignOwner reports whether a file's owner is neither root nor this user.
func foreignOwner(st fs.FileInfo) bool {
	stat, ok := st.Sys().(*syscall.Stat_t)
	return ok && stat.Uid != 0 && int(stat.Uid) != os.Getuid()
}

// included returns the patterns of the files that an ssh_config(5) includes.
func included(config []byte) (patterns []string) {
	for line := range strings.Lines(string(config)) {
		words := strings.FieldsFunc(line, func(r rune) bool { return strings.ContainsRune(" \t\r\n\"=", r) })
		if len(words) > 1 && strings.EqualFold(words[0], "Include") {
			patterns = append(patterns, words[1:]...)
		}
	}
	return patterns
}
