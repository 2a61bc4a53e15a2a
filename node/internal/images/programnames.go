package images

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// extraPath has the directories of system services, which a user's PATH may lack.
const extraPath = "/usr/local/sbin:/usr/sbin:/sbin"

// OnPath reports whether this node has a program on the PATH of tasks.
func OnPath(name string) bool {
	for _, dir := range filepath.SplitList(TaskPath()) {
		if _, err := exec.LookPath(filepath.Join(dir, name)); err == nil && filepath.IsAbs(dir) {
			return true
		}
	}
	return false
}

// TaskPath returns the PATH of tasks: the node's and extraPath.
func TaskPath() string {
	return strings.Trim(os.Getenv("PATH")+":"+extraPath, ":")
}
