package cli

import (
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/prometheus/procfs"

	"github.com/ovnd/ovnd/internal/disk/statedir"
)

// maxUnused is the time without use after which a job's guest or node counts as left behind.
const maxUnused = 24 * time.Hour

// JobDir returns the state directory of this process's job, which need not exist, or "" if the job has no name. It is
// inside the default directory, which may be the only writable one, or a link to a larger disk.
func JobDir() string {
	if namesJob(os.LookupEnv) || len(JobDirs()) == 0 {
		return dirOf(os.LookupEnv)
	}
	if env := jobOfAncestors(); env != nil && exists(dirOf(env)) {
		return dirOf(env)
	}
	return ""
}

// namesJob reports whether an environment has a job's name, or sets [JobEnv]. An empty [JobEnv] counts too.
func namesJob(env environment) bool {
	_, isChosen := env(JobEnv)
	return isChosen || dirOf(env) != ""
}

// jobOfAncestors returns the environment of the nearest ancestor for which [namesJob] holds, or nil. Tools such as
// tox and sudo remove the runner's variables. It needs Linux.
func jobOfAncestors() environment {
	for pid := os.Getppid(); pid > 0; {
		process, err := procfs.NewProc(pid)
		if err != nil {
			break
		}
		variables, _ := process.Environ() // those of other users are closed
		env := func(name string) (value string, isSet bool) {
			for _, v := range variables {
				if value, isSet = strings.CutPrefix(v, name+"="); isSet {
					return value, true
				}
			}
			return "", false
		}
		if namesJob(env) {
			return env
		}
		stat, _ := process.Stat() // after an error the parent is 0
		pid = stat.PPID
	}
	return nil
}

func exists(file string) bool {
	_, err := os.Lstat(file)
	return err == nil
}

func dirOf(env environment) string {
	name, slot := jobOf(env)
	if name == "" || name == nameless || statedir.Default() == "" {
		return ""
	}
	return filepath.Join(statedir.Default(), fmt.Sprintf("%s%.6x", slotPrefix(slot), sha256.Sum256([]byte(name))))
}

func slotPrefix(slot string) string { return fmt.Sprintf("job-%.4x-", sha256.Sum256([]byte(slot))) }

// JobDirs returns the directories of all jobs of this user.
func JobDirs() (all []statedir.Paths) {
	entries, _ := os.ReadDir(statedir.Default()) // none: nothing has run
	for _, e := range entries {
		if paths, err := statedir.Resolve(filepath.Join(statedir.Default(), e.Name())); err == nil && statedir.IsJobDir(e.Name()) {
			all = append(all, paths)
		}
	}
	return all
}

// IsJobLeftBehind reports whether the directory of another job is no longer needed. That job has ended if this one has
// its slot of the runner.
func IsJobLeftBehind(dir string) bool {
	_, slot := jobOf(os.LookupEnv)
	return slot != "" && strings.HasPrefix(filepath.Base(dir), slotPrefix(slot)) || IsJobDirUnused(dir)
}

// TouchJobDir records a use of a job's directory, as the time of its lock file.
func TouchJobDir(dir string) {
	_ = os.Chtimes(statedir.LockFile.In(dir), time.Time{}, time.Now()) // commands have to work on a read-only disk
}

// IsJobDirUnused reports whether the last use of a job's directory was more than a day ago.
func IsJobDirUnused(dir string) bool {
	info, err := os.Stat(statedir.LockFile.In(dir))
	return err == nil && time.Since(info.ModTime()) > maxUnused
}

// sharedSuffix ends the name of an empty file in the place of a job's directory.
const sharedSuffix = ".shared"

// NoteSharedUse records that this job has images or containers on the shared node. It forgets the jobs of earlier days.
func NoteSharedUse() {
	dir := JobDir()
	if dir == "" {
		return
	}
	entries, _ := os.ReadDir(filepath.Dir(dir)) // the node runs there
	for _, e := range entries {
		name, isNote := strings.CutSuffix(e.Name(), sharedSuffix)
		if info, err := e.Info(); err == nil && isNote && statedir.IsJobDir(name) && time.Since(info.ModTime()) > maxUnused {
			_ = os.Remove(filepath.Join(filepath.Dir(dir), e.Name())) // the next job tries again
		}
	}
	_ = os.WriteFile(dir+sharedSuffix, nil, 0o600) //nolint:forbidigo // it is empty, and commands have to work on a full disk
}

// HasUsedShared reports whether this job has called [NoteSharedUse].
func HasUsedShared() bool { return exists(JobDir() + sharedSuffix) }
