package config

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/inode"
)

// tmpfilesDirs have the rules of systemd-tmpfiles, tmpfiles.d(5). A file hides those of the
// same name in later directories.
var tmpfilesDirs = []string{"/etc/tmpfiles.d", "/run/tmpfiles.d", "/usr/local/lib/tmpfiles.d", "/usr/lib/tmpfiles.d"}

// A tmpfilesRule is a line of tmpfiles.d(5) that deletes old files, or excludes a path from that.
type tmpfilesRule struct {
	file, pattern string
	age           string // empty: an exclusion
}

// CleanupWarning returns a warning if systemd-tmpfiles deletes old files in the node's state
// directory or image directory, and "" otherwise.
func (p Paths) CleanupWarning(cfg *Config) string {
	if cfg.Ephemeral {
		return ""
	}
	rules := readTmpfilesRules(tmpfilesDirs)
	if cfg.ImageDir != "" {
		if warning := cleanupWarning(rules, "--image-dir", filepath.Join(cfg.ImageDir, imageDirPrefix+"*")); warning != "" {
			return warning
		}
	}
	if strings.HasPrefix(p.StateDir, "/tmp/") { // a node for an experiment
		return ""
	}
	return cleanupWarning(rules, "--state-dir", p.StateDir)
}

// cleanupWarning returns a warning if a rule deletes old files in dir, which flag has chosen.
func cleanupWarning(rules []tmpfilesRule, flag, dir string) string {
	if parent, err := filepath.EvalSymlinks(filepath.Dir(dir)); err == nil {
		dir = filepath.Join(parent, filepath.Base(dir))
	}
	for path := dir; path != filepath.Dir(path); path = filepath.Dir(path) {
		i := slices.IndexFunc(rules, func(r tmpfilesRule) bool {
			match, _ := filepath.Match(r.pattern, path) // systemd ignores an invalid pattern too
			return match
		})
		if i < 0 {
			continue
		}
		if rules[i].age == "" {
			return ""
		}
		return fmt.Sprintf("while the node is down, systemd-tmpfiles deletes its files in %s that are older than %s (%s). Choose another %s, or exclude it: echo 'x %s' | sudo tee -a /etc/tmpfiles.d/ovnd.conf",
			path, rules[i].age, rules[i].file, flag, dir)
	}
	return ""
}

// readTmpfilesRules returns the rules in dirs, the first for each path.
func readTmpfilesRules(dirs []string) (rules []tmpfilesRule) {
	files := make(map[string]string) // by name
	for _, dir := range slices.Backward(dirs) {
		paths, _ := filepath.Glob(filepath.Join(dir, "*.conf")) // the pattern is valid
		for _, path := range paths {
			files[filepath.Base(path)] = path
		}
	}
	for _, name := range slices.Sorted(maps.Keys(files)) {
		text, _ := os.ReadFile(files[name]) // an unreadable file has no rules
		for line := range strings.Lines(string(text)) {
			if pattern, age, ok := parseTmpfilesLine(line); ok {
				rules = append(rules, tmpfilesRule{file: files[name], pattern: pattern, age: age})
			}
		}
	}
	return rules
}

// parseTmpfilesLine parses "TYPE PATH MODE USER GROUP AGE". A directory without an age is an
// exclusion too, because the clean-up of its parent skips it.
func parseTmpfilesLine(line string) (pattern, age string, ok bool) {
	fields := strings.Fields(line)
	if len(fields) < 2 || !strings.ContainsAny(fields[0][:1], "dDevqQCx") {
		return "", "", false
	}
	if len(fields) > 5 && fields[5] != "-" && fields[0][0] != 'x' {
		age = fields[5]
	}
	return filepath.Clean(fields[1]), age, true
}

// preventCleanup keeps systemd-tmpfiles out of the node's directories until Close: it skips a
// directory that is locked. The directory of the sockets stays unlocked, because the API's listener
// waits for its own lock there.
func (f *Folders) preventCleanup() {
	for i, path := range [...]string{f.StateDir, f.ImageDir} {
		if inode.SameFile(path, f.RuntimeDir) {
			continue
		}
		if dir, err := os.Open(path); err == nil {
			_ = unix.Flock(int(dir.Fd()), unix.LOCK_SH|unix.LOCK_NB) // NFS cannot lock directories
			f.locked[i] = dir
		}
	}
	if warning := f.CleanupWarning(f.cfg); warning != "" {
		f.cfg.Log.Warn("the node may lose files", "reason", warning)
	}
}
