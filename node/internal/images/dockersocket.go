package images

import (
	"path/filepath"
	"strings"

	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/node/internal/dockersocket"
)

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
	return volumes || dockersocket.IsUsualPath(path)
}

// ReplaceSource returns the source of a bind mount on this machine. If it is a socket,
// entry is its name in the directory source.
func (im *Images) ReplaceSource(m model.TaskMount) (source, entry string, err error) {
	if im.Socket.Replaces(m) {
		_, err := im.Socket.Prepare() // a task may start before the API
		return im.Socket.Path(), dockersocket.Name, err
	}
	if part, ok := inDockerVolumes(m.Source); ok {
		return filepath.Join(im.Volumes.dir, part), "", inode.MkdirAll(im.Volumes.dir)
	}
	return m.Source, "", nil
}
