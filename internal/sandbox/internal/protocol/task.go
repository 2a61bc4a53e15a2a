package protocol

import (
	"fmt"
	"io/fs"
	"time"

	"github.com/docker/go-units"

	"github.com/ovnd/ovnd/internal/sandbox/container"
	"github.com/ovnd/ovnd/internal/sandbox/internal/logs"
)

// A Task is the command of a sandbox that Start creates. It has no terminal of the
// user, and the node controls it.
type Task struct {
	Path      string   // executed; empty: Args[0] is looked up in Env's PATH
	Args, Env []string // Env is the whole environment; HOSTNAME is added if it lacks that
	Dir       string   // empty: /
	TTY       bool     // a terminal of its own, whose output goes to the log
	// Rows and Columns are the first size of the terminal; 0: none.
	Rows, Columns uint16
	OpenStdin     bool // keep standard input open; otherwise it is /dev/null
	// StdinOnce closes standard input at the end of the console's input.
	StdinOnce bool
	// Single ends all processes with the command, as in a container. Otherwise a daemon
	// that the command leaves behind takes its place.
	Single bool
	// NoNewPrivileges is for a task without namespaces. Programs in a sandbox always have it, and Container has its own.
	NoNewPrivileges bool

	// Private are the nodes' private directories as absolute paths, inner ones first. The
	// task sees them empty. A mount may still have its source in one: that is how
	// containers get Docker's socket.
	Private []string
	Mounts  []Mount
	Files   []File
	Ulimits []Ulimit
	Sysctls map[string]string // of the network namespace: net.ipv4.ip_forward
	// Cgroup is the directory of a cgroup (v2) for the command and processes of Exec. The
	// shim stays outside. Empty: no separate cgroup.
	Cgroup string
	// Container makes the task run from an image. Nil: it uses the machine's files.
	Container *Container
	Log       logs.Config
	// Orphan is how long the task lives without a node. Then all its processes are
	// killed. 0: DefaultOrphan.
	Orphan time.Duration
}

// A Mount binds a file or directory of the host to a path in the sandbox.
type Mount struct {
	Source, Target string // absolute
	ReadOnly       bool
	// Entry makes Target a link to the entry of this name in the directory Source. The
	// link stays valid when the entry is replaced, for example a socket by a restart of
	// its server.
	Entry string
}

// A File exists only in memory: a secret or config.
type File struct {
	Target string // absolute
	Data   []byte
	Mode   fs.FileMode // permission bits
	// UID and GID are the owner in a container with several user IDs.
	UID, GID int
}

// A Container makes a task's command run from the root file system of an image instead
// of the machine's. The task's Mounts and Files are added to it.
type Container struct {
	Root        container.Root
	User        string // USER[:GROUP] of the image; empty: root
	Groups      []string
	IDs         *container.IDs // nil: the user's one ID
	Confinement container.Confinement
}

// A Ulimit is a resource limit of setrlimit(2) for the sandbox's processes.
type Ulimit struct {
	Name       string // nofile, as in Docker
	Soft, Hard int64  // -1: unlimited
}

// Rlimit converts u to the values of setrlimit(2).
func Rlimit(u Ulimit) (*units.Rlimit, error) {
	r, err := (&units.Ulimit{Name: u.Name, Soft: u.Soft, Hard: u.Hard}).GetRlimit()
	if err != nil {
		return nil, fmt.Errorf("--ulimit %s: %w", u.Name, err)
	}
	return r, nil
}

// CheckUlimits returns an error for limits that no task can have. See sandbox.CheckUlimits.
func CheckUlimits(list []Ulimit) error {
	for _, u := range list {
		r, err := Rlimit(u)
		if err != nil {
			return err
		}
		if r.Soft > r.Hard {
			return fmt.Errorf("--ulimit %s: the soft limit %d is above the hard limit %d", u.Name, u.Soft, u.Hard)
		}
	}
	return nil
}
