package protocol

import (
	"encoding/gob"
	"fmt"
	"os"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox/container"
)

// Config is the configuration of a shim. It is passed in a memfd, because every
// process of the user could read the token in arguments or environment. The format is
// gob, because arguments need not be UTF-8.
type Config struct {
	Spec       model.Spec
	Args, Env  []string
	Dir        string
	PIDNS      bool  // a pid namespace of its own
	Foreground bool  // start the command in the terminal's foreground
	Task       *Task // nil: the command of Run
	Root       bool  // the user is root
	Check      bool  // end after setting up the sandbox
	Console    bool  // the standard files are a console
}

// Descriptors of a shim.
const (
	ControlFD   = 3
	ConfigFD    = 4
	LogFD       = 5 // the directory of the log; of a task only
	FirstFreeFD = 6
)

// LastWins returns env without variables that are set again later or removed.
func LastWins(env []string) []string {
	last := make(map[string]int, len(env))
	for i, kv := range env {
		k, _, _ := strings.Cut(kv, "=")
		last[k] = i
	}
	out := env[:0:0]
	for i, kv := range env {
		if k, _, ok := strings.Cut(kv, "="); ok && last[k] == i {
			out = append(out, kv)
		}
	}
	return out
}

// MemFile returns a memfd that contains v as gob, positioned at its beginning.
func MemFile(name string, v any) (*os.File, error) {
	fd, err := unix.MemfdCreate(name, unix.MFD_CLOEXEC)
	if err != nil {
		return nil, os.NewSyscallError("memfd_create", err)
	}
	f := os.NewFile(uintptr(fd), name)
	if err := gob.NewEncoder(f).Encode(v); err != nil {
		_ = f.Close()
		return nil, fmt.Errorf("write %s: %w", name, err)
	}
	if _, err := f.Seek(0, 0); err != nil {
		_ = f.Close()
		return nil, fmt.Errorf("rewind %s: %w", name, err)
	}
	return f, nil
}

// ReadMemFile decodes a file of MemFile into v.
func ReadMemFile(f *os.File, v any) error {
	if _, err := f.Seek(0, 0); err != nil {
		return fmt.Errorf("rewind %s: %w", f.Name(), err)
	}
	if err := gob.NewDecoder(f).Decode(v); err != nil {
		return fmt.Errorf("read %s: %w", f.Name(), err)
	}
	return nil
}

// Container returns the container in which a task runs, or nil if it uses the machine's
// files.
func (cfg *Config) Container() *Container {
	if cfg.Task == nil {
		return nil
	}
	return cfg.Task.Container
}

// OwnIPC reports whether the sandbox gets its own shared memory, semaphores and message queues. Programs of the machine share
// them with their user.
func (cfg *Config) OwnIPC() bool {
	c := cfg.Container()
	return c != nil && !c.Root.HostIPC
}

// RealIDs reports whether the command runs in a container with several user IDs.
func (cfg *Config) RealIDs() bool {
	c := cfg.Container()
	return c != nil && c.IDs != nil
}

// SetupCapabilities returns the capabilities that the first stage of the shim needs.
func (cfg *Config) SetupCapabilities() []uintptr {
	caps := []uintptr{unix.CAP_SYS_ADMIN, unix.CAP_NET_ADMIN, unix.CAP_SETPCAP}
	if cfg.Container() != nil {
		caps = append(caps, container.MountCapabilities...)
	}
	if HasVeth(&cfg.Spec) || cfg.Spec.Test {
		caps = append(caps, unix.CAP_NET_RAW)
	}
	return caps
}

// TaskUser is the user and group ID in the sandbox for a task whose node runs as root. Programs that run as root try to
// change to another user, which is impossible in a sandbox.
const TaskUser = 1000

// MapOneID gives the user namespace of a shim this process's user and group.
func (cfg *Config) MapOneID(attr *syscall.SysProcAttr) {
	uid, gid := os.Geteuid(), os.Getegid()
	if cfg.Root && cfg.Task != nil {
		uid, gid = TaskUser, TaskUser
	}
	attr.UidMappings = []syscall.SysProcIDMap{{ContainerID: uid, HostID: os.Geteuid(), Size: 1}}
	attr.GidMappings = []syscall.SysProcIDMap{{ContainerID: gid, HostID: os.Getegid(), Size: 1}}
}

// FilesReady is the line that a process in StageFiles prints when it has mounted the files.
const FilesReady = "ready"

// The first arguments of a shim or a helper process, as ps shows them: ShimName and a stage.
const (
	ShimName      = "ovnd-init"
	StageSetup    = "setup"
	StageDevices  = "devices"
	StageAttached = "attached"
	StageJoin     = "join"
	StageFiles    = "files"
	StageWait     = "wait" // a process that only waits until it is told to end
)

// DupCloexec returns a close-on-exec duplicate of fd, -1 on failure.
func DupCloexec(fd int) int {
	n, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, FirstFreeFD)
	if err != nil {
		return -1
	}
	return n
}

// JoinFD is the first of three descriptors of a shim that joins another sandbox: the
// user and the network namespace of that sandbox, and this program.
const JoinFD = FirstFreeFD
