package apiserver

import (
	"context"
	"net/netip"
	"syscall"
	"time"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/apiserver/apicore"
	"github.com/ovnd/ovnd/internal/image"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// The class of a backend's error selects the HTTP status, as in Docker. Classes are
// those of containerd/errdefs or gRPC: not found 404, invalid argument and failed
// precondition 400, conflict and already exists 409, permission denied 403, unavailable
// 503, not implemented 501. Any other error is status 500, and is logged. The docker
// CLI prints the error's text behind "Error response from daemon: ". All methods may be
// called from several goroutines.

// NetworkBackend manages the networks. This package resolves names, ID prefixes and
// filters: methods get whole IDs, and return lists unfiltered.
type NetworkBackend interface {
	// CreateNetwork creates a network and returns its ID, and a warning for the user if
	// the network differs from the request. The name is not empty, and no network had
	// it when the request arrived.
	CreateNetwork(ctx context.Context, req network.CreateRequest) (id, warning string, err error)
	// GetNetworks returns every network that this node knows: a manager knows all of
	// the swarm, a worker those on which it has an endpoint. Peers may be empty. The
	// caller may change the slice, but not the maps in it.
	GetNetworks(ctx context.Context) ([]network.Network, error)
	// MatchNetworks is GetNetworks, but may leave out the networks that have neither the name term nor an ID that
	// begins with it.
	MatchNetworks(ctx context.Context, term string) ([]network.Network, error)
	// GetNetwork returns a network of the swarm by its ID, name or ID prefix. On a member, bridge
	// and host have an ID too, because the docker CLI looks them up before it creates a
	// service on them.
	GetNetwork(ctx context.Context, id string) (network.Inspect, error)
	// NetworkStatus returns the use of a network's addresses, or nil if it is unknown. It fails except on a manager.
	NetworkStatus(ctx context.Context, id string) (*network.Status, error)
	// RemoveNetwork removes a network. The error for one in use contains the words "is
	// in use".
	RemoveNetwork(ctx context.Context, id string) error
	// Snapshot returns the current snapshot of a network, and the NodeID of this node's
	// endpoints in it. The snapshot is nil if this node has no endpoint on the network.
	// The caller must not change it.
	Snapshot(id string) (snap *directory.Snapshot, self string)
	// Sealing describes the encrypted sessions with the other nodes on a network, and
	// for nodes without a session the error. It returns nil if the network is not
	// encrypted or this node has no endpoint on it.
	Sealing(id string) *types.NetworkSealing
	// Packets returns the value of [types.Peer].Packets for a peer on a network.
	Packets(networkID string, peer netip.Addr) string
	// DeviceHosts returns the hosts that this node knows behind a network's external VXLAN devices.
	DeviceHosts(*directory.Snapshot) []directory.DeviceHost
}

// SwarmState describes the place of a member or a guest in its swarm.
type SwarmState interface {
	// Info is the Swarm part of /info. On a manager, where ControlAvailable
	// is set, Cluster must be too: the docker CLI reads it unchecked.
	Info(ctx context.Context) swarm.Info
	// Status is the Swarm header of /_ping: the local node's state, followed
	// by "/manager", "/worker" or "/guest" if it is in a swarm.
	Status() string
}

// A ContainerStore manages all containers of this node.
type ContainerStore interface {
	ContainerBackend
	StoredContainers
}

// ContainerBackend manages the sandboxes of this node, which are containers to Docker's
// clients: the tasks of services and the processes of `ovnd run`. This package resolves
// names and ID prefixes: methods get whole IDs. The error for an unknown container is
// of class not found.
type ContainerBackend interface {
	// Containers returns all containers in any order, including those that have not
	// started and those that have ended. It must be cheap: every call that names a
	// container uses it.
	Containers() []model.Container
	// ContainerLogs calls each for every line of the container's log, oldest first. It
	// returns at the end of the log or, with opts.Follow, when the container has ended.
	// The end of ctx is not an error; an error of each ends the call. The line is valid
	// until each returns.
	ContainerLogs(ctx context.Context, id string, opts model.LogOptions, each func(model.LogLine) error) error
	// ContainerExec starts another command in the container. The command continues when
	// ctx ends. An error may have a method ExitCode() int with the exit code to report;
	// the default is 126.
	ContainerExec(ctx context.Context, id string, e model.ExecConfig) (model.ExecProcess, error)
	// ContainerStop sends the stop signal and, after the grace period, SIGKILL. It
	// returns when the container has ended or ctx ends; the stop continues after that.
	ContainerStop(ctx context.Context, id string, opts model.StopOptions) error
	// ContainerKill sends a signal to the container's command. After SIGKILL
	// it returns when the container has ended.
	ContainerKill(ctx context.Context, id string, sig syscall.Signal) error
	// ContainerWait returns a function that blocks until the condition holds or ctx
	// ends. The function also works for a container that was removed after the call of
	// ContainerWait.
	ContainerWait(id string, condition container.WaitCondition) (wait func(ctx context.Context) (model.ExitStatus, error), err error)
	// ContainerProcesses returns the PIDs of all processes in the container,
	// in the node's PID namespace.
	ContainerProcesses(id string) ([]int, error)
}

// SystemBackend describes the node for /version and /info.
type SystemBackend interface {
	// System must be cheap: the docker CLI calls it for most commands.
	System() System
}

// System describes a node to Docker's clients.
type System struct {
	// ID of the installation. It stays the same as long as the state directory does.
	ID       string
	Hostname string
	StateDir string
	// Version of ovnd, without a leading v; Commit and BuildTime may be empty.
	Version, Commit, BuildTime string
	// Labels of the engine, as NAME=VALUE.
	Labels []string
	// Controllers are the limits that work here: some of cpu, memory and pids.
	Controllers []string
	// Registries are the settings for registries.
	Registries image.Registries
}

// OvndBackend serves the calls about the node's life cycle and its sandboxes.
type OvndBackend interface {
	// Attach allocates addresses for a sandbox that is about to start. [CheckAttach]
	// has checked the request. If ctx ends, the caller has disconnected and all
	// addresses must be released.
	Attach(ctx context.Context, req types.AttachRequest) (types.AttachResponse, error)
	// Release releases the addresses of a sandbox that will not start. The error for an
	// unknown sandbox or a wrong token is of class not found.
	Release(req types.ReleaseRequest) error
	// Status describes the node.
	Status(ctx context.Context) (types.Status, error)
	// Down makes the node stop, and returns at once. It is called after the response
	// was sent. Further calls do nothing.
	Down()
	// DrainDelay returns how long the node would wait for the drain delays of its tasks if it began to stop now.
	DrainDelay() time.Duration
	// OpenUnlisted follows the hosts that a sandbox is denied because its list of allowed hosts lacks them.
	OpenUnlisted(id string) (apicore.ProxySession, error)
	// SetIPv6 turns IPv6 on or off for the node's tasks.
	SetIPv6(ctx context.Context, on bool) types.IPv6Response
}
