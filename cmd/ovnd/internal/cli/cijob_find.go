package cli

import (
	"os"
	"path/filepath"
	"strings"

	"github.com/prometheus/procfs"

	"github.com/ovnd/ovnd/internal/disk/jsonfile"
	"github.com/ovnd/ovnd/internal/disk/statedir"
)

// This file leads two kinds of a job's processes to its daemon:
//
//   - A test suite with another HOME computes another default directory. It follows a link in XDG_RUNTIME_DIR.
//   - A detached process may have neither the runner's variables nor the job's ancestors. Its working directory tells.
//
// Both only help a request that would otherwise fail. `up` and `down` ignore them, because such a suite may run a node of its own.

// jobLinkPrefix precedes the name of a job's directory in the name of its link.
const jobLinkPrefix = "ovnd-"

// A jobRecord is the content of [statedir.Job].
type jobRecord struct {
	Workspace string `json:",omitempty"` // in a job's own directory: the working directory of its `up`
	Starter   string `json:",omitempty"` // in the default directory: the [JobDir] of the last job that has started the node
}

// NoteSharedStart records that this job has started a node, if that is the shared one.
func NoteSharedStart(paths statedir.Paths) {
	if dir := JobDir(); dir != "" && paths.StateDir == statedir.Default() {
		_ = jsonfile.SaveCache(statedir.Job.In(paths.StateDir), jobRecord{Starter: dir}) // `up --ephemeral` then warns of lost images
	}
}

// NoteStoredImage calls [NoteSharedUse] if the command reaches a shared node that this job has started. On another's
// node an image is no reason to stay: the job's `down` would stop that node.
func (c *CLI) NoteStoredImage() {
	paths, err := c.Paths()
	if err != nil || c.HostGiven() || paths.StateDir != statedir.Default() {
		return
	}
	if starter := readJobRecord(paths).Starter; starter != "" && starter == JobDir() {
		NoteSharedUse()
	}
}

// readJobRecord reads a state directory's [jobRecord]. If the file is missing or damaged, the record is empty.
func readJobRecord(paths statedir.Paths) (record jobRecord) {
	_ = jsonfile.Read(statedir.Job.In(paths.StateDir), &record) // it is only a hint
	return record
}

// RegisterJob lets all processes of a job find the daemon that this process is about to run. It does nothing unless
// the state directory is a job's. After an error, only the job's variables and HOME lead there.
func RegisterJob(paths statedir.Paths) {
	if !statedir.IsJobDir(paths.StateDir) || paths.Prepare() != nil {
		return
	}
	RemoveStaleJobLinks()
	_ = os.Symlink(paths.StateDir, jobLink(paths.StateDir))
	// The user's other programs run in the home directory and above it too.
	if workspace := resolved("."); workspace != "" && !isWithin(resolved(os.Getenv("HOME")), workspace) {
		_ = jsonfile.SaveCache(statedir.Job.In(paths.StateDir), jobRecord{Workspace: workspace})
	}
}

// RemoveStaleJobLinks removes the links to the directories of jobs that are gone.
func RemoveStaleJobLinks() {
	for _, link := range jobLinks() {
		if _, err := os.Stat(link); os.IsNotExist(err) {
			_ = os.Remove(link) // the next job tries again
		}
	}
}

// jobLink returns the path of the link to a job's directory, or "" if this user has no runtime directory.
func jobLink(dir string) string {
	if parent := os.Getenv("XDG_RUNTIME_DIR"); filepath.IsAbs(parent) && statedir.IsOwn(parent) {
		return filepath.Join(parent, jobLinkPrefix+filepath.Base(dir))
	}
	return ""
}

// jobLinks returns the links of all jobs of this user.
func jobLinks() (links []string) {
	entries, _ := os.ReadDir(os.Getenv("XDG_RUNTIME_DIR")) // none: no job has a link
	for _, e := range entries {
		if name, ok := strings.CutPrefix(e.Name(), jobLinkPrefix); ok && statedir.IsJobDir(name) && jobLink(name) != "" {
			links = append(links, jobLink(name))
		}
	}
	return links
}

// findJob returns the files of the running daemon of this process's job, by its link or by its workspace.
func findJob() (paths statedir.Paths, ok bool) {
	if len(jobLinks())+len(JobDirs()) == 0 {
		return paths, false
	}
	env := environment(os.LookupEnv)
	if !namesJob(env) {
		env = jobOfAncestors()
	}
	if env == nil {
		return jobOfWorkspace()
	}
	dir, _ := os.Readlink(jobLink(dirOf(env))) // after an error it is no job's directory
	if !statedir.IsJobDir(dir) || !statedir.IsOwn(dir) {
		return paths, false
	}
	paths, _ = statedir.Resolve(dir) // after an error nothing runs there
	paths = paths.OrRunningFallback()
	_, ok = paths.Running()
	return paths, ok
}

// jobOfWorkspace returns the files of the only running daemon of a job in whose workspace this detached process runs.
func jobOfWorkspace() (paths statedir.Paths, ok bool) {
	var found []statedir.Paths
	for _, job := range JobDirs() {
		if _, running := job.Running(); running && isWithin(resolved("."), readJobRecord(job).Workspace) {
			found = append(found, job)
		}
	}
	if len(found) != 1 || !isDetached() {
		return paths, false
	}
	return found[0], true
}

// isDetached reports whether this process has no terminal. It needs Linux.
func isDetached() bool {
	self, err := procfs.Self()
	if err != nil {
		return false
	}
	stat, err := self.Stat()
	return err == nil && stat.TTY == 0
}

// resolved returns the absolute path of a directory without links, or "".
func resolved(dir string) string {
	dir, _ = filepath.Abs(dir) // after an error it is empty
	dir, _ = filepath.EvalSymlinks(dir)
	return dir
}

// isWithin reports whether dir is parent, or below it.
func isWithin(dir, parent string) bool {
	rel, err := filepath.Rel(parent, dir)
	return err == nil && filepath.IsAbs(parent) && filepath.IsLocal(rel)
}
