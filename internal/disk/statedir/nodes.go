package statedir

import (
	"iter"
	"os"
	"path/filepath"
	"regexp"

	"github.com/ovnd/ovnd/internal/disk/jsonfile"
)

// NodeDirs are the private directories of one node. Images is empty unless they lie outside of
// the state directory.
type NodeDirs struct{ StateDir, RuntimeDir, Images string }

// Paths returns the files through which clients reach the node.
func (n NodeDirs) Paths() Paths { return pathsIn(n.StateDir, n.RuntimeDir) }

// NodesDir returns the directory in which each node of this user has a file with its [NodeDirs]. It is the same for
// all nodes, whatever their environment says about XDG directories.
func NodesDir() string {
	if os.Geteuid() == 0 {
		return "/var/lib/ovnd-nodes"
	}
	home, err := os.UserHomeDir()
	if err != nil {
		return Default() + "-nodes"
	}
	return filepath.Join(home, ".local", "state", "ovnd-nodes")
}

// ReadNodes yields each valid file of a directory such as [NodesDir], with its content.
func ReadNodes(dir string) iter.Seq2[string, NodeDirs] {
	return func(yield func(string, NodeDirs) bool) {
		entries, _ := os.ReadDir(dir) // none: no node has run
		for _, e := range entries {
			var n NodeDirs
			file := filepath.Join(dir, e.Name())
			isValid := filepath.Ext(file) == jsonfile.Suffix && jsonfile.Read(file, &n) == nil && filepath.IsAbs(n.StateDir) && filepath.IsAbs(n.RuntimeDir)
			if isValid && !yield(file, n) {
				return
			}
		}
	}
}

// jobDirName matches the name of a CI job's state directory: hashes of the runner's slot, and of the job's name.
var jobDirName = regexp.MustCompile(`^job-[0-9a-f]{8}-[0-9a-f]{12}$`)

// IsJobDir reports whether a state directory is that of a CI job.
func IsJobDir(dir string) bool { return jobDirName.MatchString(filepath.Base(dir)) }

// Shared returns the state directory that a CI job's own replaces, and any other unchanged.
func Shared(dir string) string {
	if IsJobDir(dir) {
		return filepath.Dir(dir)
	}
	return dir
}
