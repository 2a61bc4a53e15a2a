package sandbox

import (
	"github.com/ovnd/ovnd/internal/sandbox/internal/netdev"
	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
)

// A Container makes a task's command run from the root file system of an image instead of
// the machine's.
type Container = protocol.Container

// Exit codes of Run besides the command's own, as for `docker run`. For a command that
// was killed by signal n the code is 128 + n.
const (
	ExitFailure       = protocol.ExitFailure
	ExitNotExecutable = protocol.ExitNotExecutable
	ExitNotFound      = protocol.ExitNotFound
)

// ErrGone is wrapped by a Handler's error if the node will never accept the sandbox
// again. Its shim then ends the command.
var ErrGone = protocol.ErrGone

// A Ulimit is a resource limit of setrlimit(2) for the sandbox's processes.
type Ulimit = protocol.Ulimit

// CheckUlimits returns an error for limits that no task can have. It accepts hard
// limits above this process's own, because a task then gets this process's limit.
func CheckUlimits(list []Ulimit) error {
	return protocol.CheckUlimits(list)
}

// An ExitStatus describes how a process ended.
type ExitStatus = protocol.ExitStatus

// ErrEnded is returned by Exec if no process runs in the sandbox any more.
var ErrEnded = protocol.ErrEnded

// A Task is the command of a sandbox that Start creates.
type Task = protocol.Task

// A Mount binds a file or directory of the host to a path in the sandbox.
type Mount = protocol.Mount

// A File exists only in memory: a secret or config.
type File = protocol.File

// ResolverAddr is the address of a sandbox's resolver, as in Docker.
var ResolverAddr = netdev.ResolverAddr

// A Resolver has the sockets at ResolverAddr inside a sandbox.
type Resolver = netdev.Resolver
