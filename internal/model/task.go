package model

import (
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"strconv"
	"strings"
	"time"

	"github.com/docker/go-units"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// A Task is one task of a service with all templates expanded. Receivers must not
// change its maps and slices.
type Task struct {
	ID          string
	Name        string // my-test.1.<id>; of a global service my-test.<node id>.<id>
	ServiceID   string
	ServiceName string
	NodeID      string
	Slot        uint64 // from 1; 0 for a task of a global service
	IsJob       bool   `json:",omitempty"`
	// Restored marks a task that ran before this node restarted. Its Files are empty,
	// because the swarm sends secrets and configs later.
	Restored bool
	// HasSlotHost says that the managers publish Hostname in [directory.Snapshot.SlotHosts].
	HasSlotHost bool `json:"-"`
	// SpecVersion identifies the spec of the service from which the task was created. It is 0 for a container.
	SpecVersion uint64 `json:"-"`

	Image   string   // as in the user's command and Docker's output: nginx:latest
	Command string   // Image without registry, tag and digest: nginx, ovnd/whoami
	Program []string // replaces what Command stands for (--entrypoint); or nil
	Args    []string
	// RegistryAuth has the credentials for the image's registry, as in Docker's API;
	// empty: those of the node's user. It is kept only in memory.
	RegistryAuth string `json:"-"`

	Env       []string // NAME=value; NAME alone removes it from the defaults
	Dir, User string   // empty: the default
	Hostname  string   // empty: the default
	TTY       bool
	OpenStdin bool
	ReadOnly  bool // the root file system

	StopSignal string        // SIGTERM, TERM or 15; empty: SIGTERM
	StopGrace  time.Duration // from the stop signal to the kill; 0 is none
	Health     *HealthConfig // nil: no health check

	// CapAdd and CapDrop are capabilities of a container's processes, such as NET_ADMIN
	// or ALL; empty for a program of the node.
	CapAdd, CapDrop []string
	Unconfined      bool     // run a container's processes without Docker's seccomp profile
	Init            bool     // a small init in front of a container's command
	NoInit          bool     `json:",omitempty"` // the service says --init=false, which only inspect tells from the default
	Seccomp         string   // another profile than Docker's, in its JSON format; empty: none
	NoNewPrivileges bool     // set-user-ID programs of a container get no rights
	OOMScoreAdj     int      // of a container's processes; 0: the node's
	CPUs            []int    // on which a container's processes run; none: all
	Groups          []string // supplementary groups of a container's processes

	Mounts  []TaskMount
	Files   []TaskFile // secrets and configs
	Ulimits []Ulimit
	Limits  ResourceLimits
	Sysctls map[string]string
	Log     LogLimits

	Labels        map[string]string // of the container, including Docker's com.docker.swarm.*
	ServiceLabels map[string]string
	Way           directory.Way // by ServiceLabels: how connections to its VIPs are carried

	// Hosts are lines of /etc/hosts, "10.0.0.9 name alias", with [HostGateway] for
	// the address of the node's machine.
	Hosts      []string
	DNS        []string // upstream servers; none: the host's
	DNSSearch  []string
	DNSOptions []string

	// Networks are in the order of the task's interfaces, ingress first. The
	// gateway bridge is not among them.
	Networks []TaskNetwork
	// HostNetwork makes the task use the machine's network. Networks is empty then.
	HostNetwork bool `json:",omitempty"`
	Ports       []TaskPort
}

// A TaskNetwork is a task's endpoint on a network.
type TaskNetwork struct {
	Network Network
	Addrs   []netip.Prefix // with the subnet's length; one IPv4 address today
	Aliases []string       // names of the service on this network
	VIP     netip.Addr     // of the service on this network; zero Addr: dnsrr
}

// A TaskPort is a port that the task's service publishes.
type TaskPort struct {
	directory.Port
	// HostMode ports are opened only on the task's node; Published 0 means any free
	// port. Other ports, in ingress mode, are opened on every node.
	HostMode bool
	HostIP   netip.Addr `json:",omitzero"` // of a HostMode port; zero: the addresses of all published ports
}

// A HealthConfig configures a health check. Zero values stand for Docker's defaults.
type HealthConfig struct {
	Test          []string // NONE; CMD and arguments; CMD-SHELL and a command line
	Interval      time.Duration
	Timeout       time.Duration
	StartPeriod   time.Duration
	StartInterval time.Duration
	Retries       int
}

// Types of a [TaskMount].
const (
	MountBind   = ""       // a file or directory of the node
	MountVolume = "volume" // a named volume of the node; only for container images
	MountTmpfs  = "tmpfs"  // a file system in memory; only for container images
)

// HostGateway stands for the address of the node's machine, in [Task.Hosts].
const HostGateway = "host-gateway"

// A TaskMount is a mount in the task's sandbox.
type TaskMount struct {
	// Source is an absolute path, the name of a volume, which may be empty, or empty
	// for MountTmpfs. Target is absolute.
	Source, Target string
	ReadOnly       bool
	Type           string
	NoCopy         bool        // of a MountVolume: do not copy the image's files into a new volume
	Subpath        string      // of a MountVolume: the directory or file in it to mount; empty: all
	Size           int64       // of a MountTmpfs, in bytes; 0: no limit of its own
	Mode           fs.FileMode // of a MountTmpfs; 0: that of the directory below, else 1777
	Exec           bool        // of a MountTmpfs: programs in it may be executed
	Tmpfs          string      // of a MountTmpfs: uid, gid, nr_inodes and nr_blocks, as in tmpfs(5)
	// Shared lets containers see the same files in a MountVolume whose options make it a tmpfs.
	Shared bool       `json:",omitempty"`
	Lender Lender     `json:"-"` // has the tmpfs of such a volume already
	New    *NewVolume // of a MountVolume: how to create it; nil: without labels and options
}

// A NewVolume describes a volume that does not exist yet. LocalVolume reads the options.
type NewVolume struct{ Labels, Options map[string]string }

// A TaskFile is a secret or config. It is kept only in memory.
type TaskFile struct {
	Target string // absolute: /run/secrets/<name>, /<name> for a config
	Data   []byte
	Mode   fs.FileMode // permission bits
	// UID and GID are the file's owner in a container with several user IDs. With one
	// user ID every file belongs to that user.
	UID, GID int
}

// A Ulimit is a resource limit for each process of the task (setrlimit(2)). -1 is
// unlimited.
type Ulimit struct {
	Name       string // without RLIMIT_, lower case: nofile
	Soft, Hard int64
}

// ResourceLimits limit all processes of a task together; zero: no limit. Nodes without
// a delegated cgroup do not enforce them.
type ResourceLimits struct {
	NanoCPUs int64 // 10⁹ for one CPU
	Memory   int64 // bytes
	PIDs     int64
	// Swap is the limit of memory and swap together. 0: twice Memory. -1: none
	Swap int64
	// Reserved is memory in bytes that the kernel takes from others first.
	Reserved int64
	// Shares is the weight against other tasks for CPU time; 0 is 1024.
	Shares int64
}

// LogLimits limit the stored output of a task. Zero values stand for the runner's
// defaults.
type LogLimits struct {
	MaxSize  int64 // of one file, in bytes
	MaxFiles int
}

// A Lender is a running container whose tmpfs another container mounts too.
type Lender struct {
	PID  int    // of its shim; 0: there is no lender
	Path string // of the tmpfs in the lender
	FD   int    // a detached copy of that mount; only the other container's shim has it
}

// SetTmpfs reads the options of a tmpfs, such as "size=64m,mode=1777".
func (m *TaskMount) SetTmpfs(options string) error {
	for option := range strings.SplitSeq(options, ",") {
		name, value, _ := strings.Cut(option, "=")
		var err error
		switch name {
		case "", "defaults", "rw", "noexec", "nosuid", "nodev", "async", "sync",
			"noatime", "relatime", "strictatime", "nodiratime": // a tmpfs is like that, or programs do not notice
		case "exec":
			m.Exec = true
		case "ro":
			m.ReadOnly = true
		case "size":
			m.Size, err = tmpfsSize(value)
		case "mode":
			var mode uint64
			mode, err = strconv.ParseUint(value, 8, 12)
			m.Mode = fs.FileMode(mode)
		case "uid", "gid", "nr_inodes", "nr_blocks":
			_, err = strconv.ParseUint(value, 10, 31)
			m.Tmpfs = strings.TrimPrefix(m.Tmpfs+","+option, ",")
		default:
			return fmt.Errorf("invalid tmpfs option [%q]: use size, mode, uid, gid, exec and ro", option)
		}
		if err != nil {
			return fmt.Errorf("invalid tmpfs option [%q]: want a number", option)
		}
	}
	return nil
}

func tmpfsSize(value string) (int64, error) {
	size, err := units.RAMInBytes(value)
	if err == nil && size < 0 {
		err = errors.New("negative")
	}
	return size, err
}

// TaskServes is the status message of a running task that has passed its health check or accepts connections, once the
// other nodes can know of it. Commands then need not watch the task for the monitor time. Docker's nodes and those of
// 0.12 keep SwarmKit's message "started".
const TaskServes = "started and serving"
