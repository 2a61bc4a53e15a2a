package images

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/ovnd/ovnd/internal/model"
)

// Images that do not name a program of the node.
const (
	Host   = model.ImageHost   // the command itself
	Whoami = model.ImageWhoami // built in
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

// Sidecar is the image of sidecars. A sidecar is a task that represents an
// application which already runs in the node's network namespace, usually that of a
// container. The node starts only an idle process for it. If the node may create a TUN
// device in that namespace, the application uses the device; otherwise the node
// forwards the endpoint's ports to the application.
const Sidecar = model.ImageSidecar
