package daemon

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"

	"github.com/ovnd/ovnd/internal/netutil/localsock"
)

// maxSocketPath is the longest path of a unix socket on macOS, in bytes.
const maxSocketPath = 103

// Paths are the files of one daemon.
type Paths struct {
	StateDir  string // private to the user
	GuestDir  string // the identity
	APISocket string // for package localsock
	LogFile   string // of a daemon in the background
}

// DefaultStateDir returns the state directory of this user's daemon: below ~/Library/Application Support
// on macOS, and below %LocalAppData% on Windows, which does not roam to other machines. It is empty if
// the environment names no such directory.
func DefaultStateDir() string {
	find := os.UserConfigDir
	if runtime.GOOS == "windows" {
		find = os.UserCacheDir
	}
	dir, err := find()
	if err != nil {
		return ""
	}
	return filepath.Join(dir, "ovnd")
}

// ResolvePaths returns the paths of the daemon whose state is in stateDir; empty: the default one.
func ResolvePaths(stateDir string) (Paths, error) {
	stateDir = cmp.Or(stateDir, DefaultStateDir())
	if stateDir == "" {
		return Paths{}, errors.New("neither HOME nor LocalAppData says where this user's files are: choose a directory with --state-dir")
	}
	stateDir, err := filepath.Abs(stateDir)
	if err != nil {
		return Paths{}, fmt.Errorf("--state-dir: %w", err)
	}
	p := Paths{
		StateDir:  stateDir,
		GuestDir:  filepath.Join(stateDir, "guest"),
		APISocket: filepath.Join(stateDir, "run", "ovnd.sock"),
		LogFile:   filepath.Join(stateDir, "ovnd.log"),
	}
	if n := len(p.APISocket); n > maxSocketPath && runtime.GOOS != "windows" {
		return Paths{}, fmt.Errorf("--state-dir: socket path %s has %d bytes, a unix socket's may have %d: choose a shorter directory", p.APISocket, n, maxSocketPath)
	}
	return p, nil
}

// Prepare creates the directories. It fails if one exists and is open to other users.
func (p Paths) Prepare() error {
	if err := localsock.PrivateDir(p.StateDir); err != nil {
		return err
	}
	return localsock.PrivateDir(filepath.Dir(p.APISocket))
}
