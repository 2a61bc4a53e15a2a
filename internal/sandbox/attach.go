package sandbox

import (
	"context"
	"os"

	"github.com/ovnd/ovnd/internal/sandbox/internal/attach"
	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
)

// Attached configures Attach.
type Attached = attach.Options

// ErrStopped is returned by Attach if a user of the node ended the connection.
var ErrStopped = attach.ErrStopped

// Attach connects the network namespace of this process, usually that of a container,
// to the networks of a spec. It creates the devices here and passes their descriptors
// to the node, which forwards the packets. This needs CAP_NET_ADMIN and the TUN device,
// but no key. NodeSocket must be the path of the node's socket as this process sees it.
//
// Attach returns nil when ctx ends, and an error if the node ends the connection. It
// stays connected across restarts of the node. The devices are removed when it returns,
// and also if this process is killed.
func Attach(ctx context.Context, spec Spec, opts Attached) error {
	return attach.Run(ctx, spec, opts)
}

// AttachInBackground connects a namespace like Attach, in a separate process that
// outlives this one. It returns when the node forwards packets.
func AttachInBackground(ctx context.Context, spec Spec, into *Namespace) error {
	return attach.RunInBackground(ctx, spec, into)
}

// A Namespace is the network namespace of other processes, for example of a container.
type Namespace = attach.Namespace

// ProcessNamespace returns the network namespace of a process. Attach ends with the
// process. The caller closes the namespace.
func ProcessNamespace(pid int) (*Namespace, error) {
	return attach.ProcessNamespace(pid)
}

// NamespaceAt returns the network namespace of a file, such as /run/netns/NAME. Attach
// ends when the file no longer leads there. The caller closes the namespace.
func NamespaceAt(path string) (*Namespace, error) {
	return attach.NamespaceAt(path)
}

// ContainerNamespace returns the network namespace of f, and takes over f. Attach ends
// with the container's first process. The caller closes the namespace.
func ContainerNamespace(f *os.File) (*Namespace, error) {
	return attach.ContainerNamespace(f)
}

// AddInterface creates an interface in the network of a running sandbox, whose shim is
// pid, and returns its queues. Without [Session.HoldDevice] the interface is removed
// when the queues are closed.
func AddInterface(pid int, in Interface) ([]*os.File, error) {
	return attach.AddInterface(pid, in)
}

// HoldDevice makes the shim keep the device of an added interface open, and pass it to the next node with its own.
// Without queues the shim closes the interface's device. Shims of 0.8 and older do neither. The caller still owns the queues.
func (s *Session) HoldDevice(in Interface, queues []*os.File) error {
	fds, err := sys.Descriptors(queues)
	if err != nil || !s.holdsMore {
		return err
	}
	in.Queues = len(fds)
	return s.send(protocol.NodeMessage{Kind: protocol.NodeHold, Interface: in}, fds...)
}

// UpdateAddrs makes a running sandbox gain or lose IPv6. all are its interfaces, with the IPv6
// addresses and routes that they shall have. Connections over IPv4 go on.
func UpdateAddrs(pid int, all []Interface) error { return attach.UpdateAddrs(pid, all) }

// MoveDefaultRoute is like [UpdateAddrs], and also moves the default route to the interface that leads out and is not on
// standby. A default route that the sandbox has set itself stays.
func MoveDefaultRoute(pid int, all []Interface) error { return attach.MoveDefaultRoute(pid, all) }

// RemoveInterface removes an interface from the network of a running sandbox, if it is there.
func RemoveInterface(pid int, name string) error {
	return attach.RemoveInterface(pid, name)
}

// OwnNames opens a resolver's sockets in this process's network namespace, and replaces
// /etc/resolv.conf by conf, the file for a sandbox, with the address of these sockets.
// It is for containers that share the namespace and the file. restore restores the
// original; the caller closes the sockets. OwnNames does not change the machine's own
// file, but returns an error.
func OwnNames(conf []byte) (r *Resolver, restore func(), err error) {
	return attach.OwnNames(conf)
}

// OriginalResolv returns the original of a resolv.conf that OwnNames or Attach
// replaced, and other files unchanged.
func OriginalResolv(file []byte) []byte {
	return attach.OriginalResolv(file)
}
