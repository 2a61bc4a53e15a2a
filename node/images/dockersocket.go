package images

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/internal/disk/inode"
)

// dockerSockets are the paths at which programs look for Docker. A task that mounts one
// of them gets this node's API socket instead, whatever file the machine has at that
// path.
var dockerSockets = []string{"/var/run/docker.sock", "/run/docker.sock"}

func isDockerSocket(path string) bool { return slices.Contains(dockerSockets, filepath.Clean(path)) }

// dockerVolumes is the directory in which tools such as Portainer's agent look for volumes. A
// task that mounts it gets the directory with this node's volumes.
const dockerVolumes = "/var/lib/docker/volumes"

// inDockerVolumes returns the part of a path below dockerVolumes.
func inDockerVolumes(path string) (part string, ok bool) {
	return strings.CutPrefix(filepath.Clean(path)+"/", dockerVolumes+"/")
}

// IsDockerPath reports whether a bind mount gets something of this node instead of the
// machine's file.
func IsDockerPath(path string) bool {
	_, volumes := inDockerVolumes(path)
	return volumes || isDockerSocket(path)
}

// ReplaceSource returns the source of a bind mount on this machine. If it is a socket,
// entry is its name in the directory source.
func (im *Images) ReplaceSource(path string) (source, entry string, err error) {
	if isDockerSocket(path) {
		return im.api, sharedSocket, nil
	}
	if part, ok := inDockerVolumes(path); ok {
		return filepath.Join(im.Volumes.dir, part), "", inode.MkdirAll(im.Volumes.dir)
	}
	return path, "", nil
}

// The directory that such a task sees. It contains the API's socket, but not the node's
// other sockets.
const (
	sharedDir    = "docker"
	sharedSocket = "docker.sock"
)

func sharedSocketDir(apiSocket string) string {
	return filepath.Join(filepath.Dir(apiSocket), sharedDir)
}

// ShareSocket links the API's socket into a directory of its own, for tasks. Call it again
// when the socket is created again: tasks outlive the node and continue with the next
// one.
func ShareSocket(apiSocket string) error {
	dir := sharedSocketDir(apiSocket)
	path := filepath.Join(dir, sharedSocket)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("share the node's socket with tasks: %w", err)
	}
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("share the node's socket with tasks: %w", err)
	}
	if err := os.Link(apiSocket, path); err != nil {
		return fmt.Errorf("share the node's socket with tasks: %w", err)
	}
	return nil
}
