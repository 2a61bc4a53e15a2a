package cli

import (
	"fmt"
	"os"

	"github.com/ovnd/ovnd/internal/disk/statedir"
)

// jobPaths returns the files of this CI job's own guest or node, if it has started one. The directory also counts after
// its daemon has failed, or the job's commands would reach another swarm.
func jobPaths() (paths statedir.Paths, ok bool) {
	dir := JobDir()
	if dir == "" {
		return paths, false
	}
	paths, err := statedir.Resolve(dir)
	paths = paths.OrRunningFallback()
	if _, statErr := os.Lstat(paths.StateDir); err != nil || statErr != nil {
		return paths, false
	}
	TouchJobDir(paths.StateDir)
	return paths, true
}

// OtherJobs returns a line for each guest or node of a CI job that runs outside of own, with the command that stops it.
func OtherJobs(own statedir.Paths) (lines string) {
	for _, paths := range JobDirs() {
		if _, running := paths.Running(); running && paths.StateDir != own.StateDir {
			lines += fmt.Sprintf("\nA CI job has a guest or node of its own. If that job has ended, run: ovnd --state-dir %s down", ShellQuote(paths.StateDir))
		}
	}
	return lines
}
