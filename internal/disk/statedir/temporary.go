package statedir

import (
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
)

// NotInSockets are the characters that a socket's path cannot have, because gRPC reads it as a URL.
const NotInSockets = "%?#"

const shortPrefix = "ovnd-run-"

// TemporaryDefault returns the [Default] of a user of Linux without a writable home directory.
func TemporaryDefault() string {
	return filepath.Join(os.TempDir(), fmt.Sprint("ovnd-state-", os.Getuid()))
}

// socketsFit reports whether the sockets can be in p.RuntimeDir. Their paths have to fit into sun_path (unix(7)).
func (p Paths) socketsFit() bool {
	socket, limit := p.APISocket, 103 // macOS
	if runtime.GOOS == "linux" {
		socket, limit = p.SandboxSocket, 107
	}
	return runtime.GOOS == "windows" || len(socket) <= limit && !strings.ContainsAny(socket, NotInSockets)
}

// shortRuntimeDir returns a directory for sockets that do not fit. It ignores TMPDIR, which may be long too, or differ
// between the shells of a job.
func (p Paths) shortRuntimeDir() string {
	_, running := p.Running() // perhaps under another path to the same directory
	if _, dir := p.readLock(); dir == p.RuntimeDir || running && isPrivate(dir) {
		return dir
	}
	parent := "/tmp"
	if !isWritable(parent) {
		parent = "/dev/shm"
	}
	return fmt.Sprintf("%s/%s%d-%.8x", parent, shortPrefix, os.Geteuid(), sha256.Sum256([]byte(p.StateDir)))
}

// linkAPISocket keeps the usual path of the API working, for the scripts that name it, if the sockets are elsewhere.
func (p Paths) linkAPISocket() {
	if IsShortRuntimeDir(p.RuntimeDir) && os.MkdirAll(Run.In(p.StateDir), 0o700) == nil {
		p.unlinkAPISocket()
		_ = os.Symlink(p.APISocket, p.usualAPISocket()) // ovnd's own commands do not need it
	}
}

// unlinkAPISocket removes that link.
func (p Paths) unlinkAPISocket() {
	if IsShortRuntimeDir(p.RuntimeDir) {
		_ = os.Remove(p.usualAPISocket()) // it may be missing
	}
}

func (p Paths) usualAPISocket() string { return pathsIn(p.StateDir, Run.In(p.StateDir)).APISocket }

// IsShortRuntimeDir reports whether dir has the sockets that do not fit into a state directory.
func IsShortRuntimeDir(dir string) bool { return strings.HasPrefix(filepath.Base(dir), shortPrefix) }

// RemoveShortRuntimeDir removes such a directory after the daemon and its tasks have stopped. Each CI job would leave one.
func (p Paths) RemoveShortRuntimeDir() {
	if _, running := p.Running(); !running && IsShortRuntimeDir(p.RuntimeDir) {
		_ = Run.Clear(p.RuntimeDir, os.RemoveAll) // the system cleans /tmp too
		p.unlinkAPISocket()
	}
}
