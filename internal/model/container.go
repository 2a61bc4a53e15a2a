package model

import (
	"context"
	"io"
	"net/netip"
	"syscall"
	"time"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/network"
)

// Container describes a task or a process of `ovnd run`. The backend never changes what
// its pointers, maps and slices refer to; it creates new values instead.
type Container struct {
	ID      string // 64 hexadecimal digits
	Name    string // "my-test.1.js3kw89zbb09plu86jn1xnsy6", no slash in front
	Image   string // as the service has it; of `ovnd run`, the program's name
	Args    []string
	Env     []string // empty if unknown
	Dir     string
	User    string
	Created time.Time
	// Labels of the container. Tasks, but not processes of `ovnd run`, have
	// com.docker.swarm.task.id.
	Labels   map[string]string
	Hostname string
	// ImageID is the digest of the image's configuration. It is empty for a program of
	// the machine.
	ImageID     string
	Annotations map[string]string
	// Stored is set for a container that a client created.
	Stored *Stored
	// Sizes returns the number of bytes that the container has written, and that number
	// plus the size of its image. Nil if the container has no files of its own.
	Sizes func() (written, all int64)

	// IsTestCommand is set for the command of `ovnd test`. Docker's API does not show it.
	IsTestCommand bool

	TTY, OpenStdin, ReadOnly bool

	StopSignal string        // "SIGQUIT"; empty: SIGTERM
	StopGrace  time.Duration // 0: Docker's 10 s
	Health     *container.HealthConfig
	Mounts     []container.MountPoint
	Ulimits    []container.Ulimit
	// Host has further options of a task; nil: none.
	Host *container.HostConfig

	Hosts, DNS, DNSSearch, DNSOptions []string

	LogPath string // empty: what it writes is not kept
	State   ContainerState
	// Networks in the order of the interfaces.
	Networks []ContainerNetwork
	Ports    []ContainerPort
}

// ContainerState is the state of a container.
type ContainerState struct {
	// Status is created, running or exited.
	Status     container.ContainerState
	PID        int // of the command, in the node's PID namespace; 0 unless running
	ExitStatus     // once it has ended
	StartedAt  time.Time
	Health     *container.Health // nil: there are no checks
}

// ExitStatus is how a container ended.
type ExitStatus = Exit

// ContainerNetwork is one interface of a container.
type ContainerNetwork struct {
	Name, NetworkID, EndpointID string
	// Addr with the length of its subnet.
	Addr     netip.Prefix
	Addr6    netip.Prefix // a second address, for IPv6
	Gateway6 netip.Addr   // of Addr6
	Gateway  netip.Addr   // invalid: none, which Docker shows for an overlay network
	MAC      [6]byte
	// Aliases were given by the user; DNSNames are all DNS names of the endpoint.
	Aliases, DNSNames []string
	// Static is set for an address that the user requested or that belongs to a task.
	// inspect shows it as IPAMConfig.
	Static bool
}

// ContainerPort is a port of a container.
type ContainerPort struct {
	Protocol string // "tcp", "udp", "sctp"
	Target   uint16
	// Published on HostIP of this node in mode host; 0: only exposed.
	Published uint16
	HostIP    netip.Addr
}

// ExecConfig is a command to run in a container.
type ExecConfig struct {
	Args []string
	Env  []string // besides the container's own
	Dir  string   // empty: the container's
	TTY  bool
	User string // of a container from an image; empty: the container's
	// Rows and Columns of the terminal, 0 if unknown.
	Rows, Columns uint16
	// Stdin, Stdout and Stderr say which streams to connect; the others are /dev/null.
	// With a TTY, Stdin and Stdout are one stream.
	Stdin, Stdout, Stderr bool
}

// ExecProcess is a command that was started by ContainerExec.
type ExecProcess interface {
	// PID in the node's PID namespace.
	PID() int
	// Stdin returns the command's standard input, nil if it was not requested. Closing
	// it is the command's end of file.
	Stdin() io.WriteCloser
	// Stdout and Stderr end with io.EOF when all processes that write to them have
	// closed them. They are nil if they were not requested; Stderr is also nil with a
	// TTY.
	Stdout() io.Reader
	Stderr() io.Reader
	// Resize sets the size of the terminal. It fails for a command without one.
	Resize(rows, columns uint16) error
	// Wait returns the exit code when the command has ended: 128 plus the signal's
	// number if a signal ended it. It fails if the code is unknown.
	Wait(ctx context.Context) (code int, err error)
	// Close closes this side of all streams: pending reads return, and a command on a
	// TTY gets SIGHUP. The command may continue. Further calls do nothing.
	Close() error
}

// StopOptions say how to stop a container.
type StopOptions struct {
	Signal syscall.Signal // 0: the container's own
	// Grace is the time before SIGKILL. Nil: the container's own; negative: for ever.
	Grace *time.Duration
}

// Stored describes the properties that only stored containers have.
type Stored struct {
	Config       *container.Config
	HostConfig   *container.HostConfig
	RestartCount int
	// Networks are the settings that the user gave for each network.
	Networks map[string]*network.EndpointSettings
}

// Running reports whether the container's command runs or is paused.
func (c Container) Running() bool {
	return c.State.Status == container.StateRunning || c.State.Status == container.StatePaused
}
