package dockersocket

import (
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/internal/host/localsock"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/proc/proctree"
)

/* Read-only mounts

A read-only mount does not keep a process from connecting to a socket, so the node has to limit the client itself. It finds
the client's task by the process's ancestors, and looks at that task's mounts. A separate socket for read-only mounts could
not limit the tasks that have run since before an upgrade, and would be dead for its tasks after a downgrade.

The shared socket fails closed: only a client that is known to be in a task with a writable mount may write. A container
reaches no other socket of the node through a read-only mount: a mount of the API's own socket gets the shared one instead,
and the node's directories are hidden in all others. A program of the machine can still mount such a directory. It is limited
too, but that only prevents mistakes, because it can change the user's files anyway. */

// usualPaths are the paths at which programs look for Docker.
var usualPaths = []string{"/var/run/docker.sock", "/run/docker.sock"}

// IsUsualPath reports whether programs look for Docker at a path.
func IsUsualPath(path string) bool { return slices.Contains(usualPaths, filepath.Clean(path)) }

// Replaces reports whether a bind mount gets the shared socket, whatever file the machine has at its source.
func (d *Dir) Replaces(m model.TaskMount) bool {
	if IsUsualPath(m.Source) {
		return true
	}
	source, _ := os.Stat(m.Source) // nil is the same as no file
	own, _ := os.Stat(d.apiSocket)
	return m.ReadOnly && os.SameFile(source, own)
}

// A Client is the process at the other end of a connection to one of the node's sockets.
type Client struct {
	// Lineage is the process and its ancestors. It is empty if they are unknown.
	Lineage  []proctree.Process
	isShared bool
}

// ClientOf identifies the client of a connection. Call it at once, before the process can end.
func ClientOf(conn net.Conn) Client {
	c := Client{isShared: isShared(conn)}
	if peer, err := localsock.PeerOf(conn); err == nil {
		if lineage := proctree.Lineage(int(peer.Pid)); !localsock.PeerHasEnded(conn) {
			c.Lineage = lineage
		}
	}
	return c
}

// isShared reports whether a connection is one to the socket in the directory.
func isShared(conn net.Conn) bool { return filepath.Base(conn.LocalAddr().String()) == Name }

// ReadsOnly reports whether a client may only read. binds are the bind mounts of its task, if it is in one.
func (d *Dir) ReadsOnly(c Client, binds []model.TaskMount) bool {
	if c.isShared {
		return !slices.ContainsFunc(binds, func(m model.TaskMount) bool {
			return !m.ReadOnly && (IsUsualPath(m.Source) || isWithin(m.Source, d.Path()))
		})
	}
	showing := slices.DeleteFunc(slices.Clone(binds), func(m model.TaskMount) bool { return !isWithin(d.apiSocket, m.Source) })
	return len(showing) > 0 && !slices.ContainsFunc(showing, func(m model.TaskMount) bool { return !m.ReadOnly })
}

// isWithin reports whether a path is dir or below it, after symbolic links. Both have to exist.
func isWithin(path, dir string) bool {
	path, pathErr := filepath.EvalSymlinks(path)
	dir, dirErr := filepath.EvalSymlinks(dir)
	return pathErr == nil && dirErr == nil && strings.HasPrefix(path+"/", strings.TrimSuffix(dir, "/")+"/")
}
