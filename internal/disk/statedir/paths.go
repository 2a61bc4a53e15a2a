// Package statedir finds and locks the directories of a daemon: a node, or the guest of macOS and Windows. It
// owns their layout, and so decides what ovnd may delete.
// Names and the kind of lock are the same in all versions, so these find and exclude each other.
//
// A node cannot tell a deleted file of settings from one that it never had. A raft log that has lost its end looks like
// an older one.
package statedir

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/host/localsock"
)

// Paths are the files through which clients reach a daemon.
type Paths struct {
	StateDir      string // 0700
	RuntimeDir    string // 0700: sockets
	APISocket     string // Docker Engine API and ovnd's own calls
	SandboxSocket string // for the inits of sandboxes
	SwarmSocket   string // SwarmKit's control API, not for users
	LogFile       string // of a daemon in the background
}

// Resolve returns the paths of the daemon whose state is in stateDir; empty: [Default]. The sockets
// are below the state directory, except those of Linux's default node, and those whose paths would not work there.
func Resolve(stateDir string) (Paths, error) {
	runtimeDir := ""
	if stateDir == "" {
		stateDir = Default()
		runtimeDir = defaultRuntimeDir(stateDir)
	}
	if stateDir == "" {
		return Paths{}, errors.New("neither HOME nor LocalAppData is set: choose a directory with --state-dir")
	}
	stateDir, err := filepath.Abs(stateDir)
	if err != nil {
		return Paths{}, fmt.Errorf("--state-dir: %w", err)
	}
	p := pathsIn(stateDir, cmp.Or(runtimeDir, Run.In(stateDir)))
	if !p.socketsFit() {
		p = pathsIn(stateDir, p.shortRuntimeDir())
	}
	// Anybody can take a name in /tmp, and would then get this user's commands.
	for _, dir := range []string{p.StateDir, p.RuntimeDir} {
		if _, err := os.Lstat(dir); err == nil && (dir == TemporaryDefault() || IsShortRuntimeDir(dir)) && !isPrivate(dir) {
			return Paths{}, fmt.Errorf("%s is not a directory of this user: set OVND_STATE_DIR to another directory", dir)
		}
	}
	return p, nil
}

func pathsIn(stateDir, runtimeDir string) Paths {
	return Paths{
		StateDir:      stateDir,
		RuntimeDir:    runtimeDir,
		APISocket:     filepath.Join(runtimeDir, "ovnd.sock"),
		SandboxSocket: filepath.Join(runtimeDir, "sandbox.sock"),
		SwarmSocket:   filepath.Join(runtimeDir, "swarm.sock"),
		LogFile:       Log.In(stateDir),
	}
}

// GuestDir returns the directory of a guest's identity.
func (p Paths) GuestDir() string { return Guest.In(p.StateDir) }

// SwarmDir returns the directory of a node's membership.
func (p Paths) SwarmDir() string { return Swarm.In(p.StateDir) }

// APIHost returns the address of the API, as --host takes it.
func (p Paths) APIHost() string { return "unix://" + p.APISocket }

// Prepare creates the directories with mode 0700. It returns an error if one exists and
// other users own or may enter it, because it will hold keys. But see [Paths.Tighten], [CheckFree] and [CheckVersion].
func (p Paths) Prepare() error {
	if err := cmp.Or(CheckVersion(p.StateDir), CheckFree(p.StateDir)); err != nil {
		return err
	}
	p.Tighten()
	if err := atomicfile.MkdirWith(p.StateDir, localsock.PrivateDir); err != nil {
		return err
	}
	lock, err := p.openLock() // before any other file: see IsNode
	if err != nil {
		return err
	}
	lock.Close()
	p.linkAPISocket()
	return localsock.PrivateDir(p.RuntimeDir)
}
