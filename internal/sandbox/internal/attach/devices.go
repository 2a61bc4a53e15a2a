package attach

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox/container/launch"
	"github.com/ovnd/ovnd/internal/sandbox/internal/netdev"
	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
)

// A process with several threads, such as every Go program, cannot join a user
// namespace. So a launcher joins the container's namespaces and then executes this
// program, in the stage protocol.StageDevices. That stage creates devices and sockets, sends
// their descriptors and exits.

// devicesTimeout limits that stage.
const devicesTimeout = 30 * time.Second

// Descriptors of a process in protocol.StageDevices, beyond protocol.ControlFD and protocol.ConfigFD.
const (
	devicesLauncherFD = iota + protocol.ConfigFD + 1
	devicesProgramFD
	devicesNetFD
	devicesUserFD // absent if the namespace is this process's own
)

// A devicesConfig configures protocol.StageDevices.
type devicesConfig struct {
	Spec       model.Spec
	Servers    []netip.Addr
	OwnServers bool
	OwnGateway bool
	AllServers bool // redirect queries to any server, not only Servers
	Device     string
	// Exact creates the interfaces with the given names, and nothing else. Remove is
	// the name of an interface to remove instead. With Update the interfaces exist, and get their addresses.
	Exact     bool
	Update    bool
	Remove    string
	MoveRoute bool // is like Update, and moves the default route too
}

// A devicesMessage is the result of protocol.StageDevices. It carries the descriptors of a protocol.AttachMessage without the
// pidfd, and the descriptors that keep the redirections in place.
type devicesMessage struct {
	Error    string       `json:"error,omitempty"`
	Resolver netip.Addr   `json:"resolver,omitzero"`
	Inside   []netip.Addr `json:"inside,omitempty"`
}

// A madeDevices has the descriptors that a node needs to serve a namespace.
type madeDevices struct {
	queues, resolver []int // as in protocol.Link
	keep             []int // descriptors that must stay open
	inside           []netip.Addr
	address          netip.Addr // of the resolver
}

func (m *madeDevices) close() {
	for _, fds := range [][]int{m.queues, m.resolver, m.keep} {
		sys.CloseFDs(fds)
	}
}

// makeDevices creates the interfaces of a spec in the namespace.
func (n *Namespace) makeDevices(s *model.Spec) (*madeDevices, error) {
	b, fds, err := n.runDevices(devicesConfig{Spec: *s, Servers: n.Servers, OwnServers: n.OwnServers, OwnGateway: n.OwnGateway, AllServers: n.OneContainer, Device: n.Device})
	if err != nil {
		return nil, err
	}
	return splitDevices(s, b, fds)
}

// runDevices runs a process in protocol.StageDevices and returns its message.
func (n *Namespace) runDevices(cfg devicesConfig) (message []byte, fds []int, err error) {
	cmd, control, err := n.startDevices(cfg)
	if err != nil {
		return nil, nil, err
	}
	defer func() { _ = control.Close() }()
	var complaint bytes.Buffer // error message of the launcher
	cmd.Stderr = &complaint
	if err := cmd.Start(); err != nil {
		return nil, nil, fmt.Errorf("join the container's network: %w", err)
	}
	sys.CloseFiles(cmd.ExtraFiles)
	_ = control.SetReadDeadline(time.Now().Add(devicesTimeout))
	message, fds, err = control.Receive()
	if err != nil {
		_ = cmd.Process.Kill() // it may have ended
		_ = cmd.Wait()
		return nil, nil, fmt.Errorf("join the container's network: %s (%w)", strings.TrimSpace(complaint.String()), err)
	}
	_ = cmd.Wait() // its result has been received
	return message, fds, nil
}

func splitDevices(s *model.Spec, message []byte, fds []int) (*madeDevices, error) {
	var m devicesMessage
	err := json.Unmarshal(message, &m)
	if err == nil && m.Error != "" {
		err = errors.New(m.Error)
	}
	queues := 0
	for _, in := range s.Interfaces {
		queues += in.Queues
	}
	sockets := protocol.ResolverSockets
	if len(m.Inside) > 0 {
		sockets++
	}
	if err == nil && len(fds) < queues+sockets {
		err = fmt.Errorf("%d descriptors came from the container's network, want %d", len(fds), queues+sockets)
	}
	if err != nil {
		sys.CloseFDs(fds)
		return nil, err
	}
	return &madeDevices{
		queues: fds[:queues:queues], resolver: fds[queues : queues+sockets : queues+sockets], keep: fds[queues+sockets:],
		inside: m.Inside, address: m.Resolver,
	}, nil
}

// startDevices prepares the command that runs protocol.StageDevices.
func (n *Namespace) startDevices(cfg devicesConfig) (*exec.Cmd, *protocol.Conn, error) {
	control, theirs, err := protocol.ControlPair()
	if err != nil {
		return nil, nil, err
	}
	files := []*os.File{theirs}
	add := func(f *os.File, openErr error) {
		if f != nil {
			files = append(files, f)
		}
		err = errors.Join(err, openErr)
	}
	add(protocol.MemFile("ovnd-devices", cfg))
	add(n.launcher(&cfg.Spec))
	add(os.Open("/proc/self/exe"))
	add(duplicate(n.net))
	if n.user != nil {
		add(duplicate(n.user))
	}
	if err != nil {
		sys.CloseFiles(files)
		_ = control.Close()
		return nil, nil, err
	}
	return &exec.Cmd{
		Path:       fmt.Sprintf("/proc/self/fd/%d", devicesLauncherFD),
		Args:       []string{protocol.ShimName, protocol.StageDevices, cfg.Spec.Name},
		Env:        append(os.Environ(), "GOGC=off"),
		ExtraFiles: files,
	}, control, nil
}

func duplicate(f *os.File) (*os.File, error) {
	fd, err := unix.FcntlInt(f.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("duplicate %s: %w", f.Name(), err)
	}
	return os.NewFile(uintptr(fd), f.Name()), nil
}

// launcher returns a program that joins the namespaces and executes this program with
// the capabilities that it needs there: to change the network, to open port 53, and for
// veth pairs.
func (n *Namespace) launcher(s *model.Spec) (*os.File, error) {
	l := launch.New(fmt.Sprintf("/proc/self/fd/%d", devicesProgramFD))
	if n.user != nil {
		l.Call("join the container's user namespace", unix.SYS_SETNS, devicesUserFD, unix.CLONE_NEWUSER)
	}
	l.Call("join the container's network namespace: this needs CAP_SYS_ADMIN there", unix.SYS_SETNS, devicesNetFD, unix.CLONE_NEWNET)
	needed := []int{unix.CAP_NET_ADMIN, unix.CAP_NET_BIND_SERVICE}
	if protocol.HasVeth(s) {
		needed = append(needed, unix.CAP_SYS_ADMIN, unix.CAP_NET_RAW)
	}
	var mask uint32
	for _, c := range needed {
		mask |= 1 << c
	}
	head := binary.NativeEndian.AppendUint32(nil, unix.LINUX_CAPABILITY_VERSION_3)
	head = binary.NativeEndian.AppendUint32(head, 0) // this process
	var sets []byte
	for _, set := range []uint32{mask, mask, mask, 0, 0, 0} {
		sets = binary.NativeEndian.AppendUint32(sets, set)
	}
	l.Call("keep the capabilities for the container's network", unix.SYS_CAPSET, head, sets)
	for _, c := range needed {
		l.Call("pass on the capabilities for the container's network", unix.SYS_PRCTL, unix.PR_CAP_AMBIENT, unix.PR_CAP_AMBIENT_RAISE, c, 0, 0)
	}
	return l.File()
}

// RunDevicesStage runs protocol.StageDevices and returns the exit code.
func RunDevicesStage() int {
	var cfg devicesConfig
	control, err := openStage(&cfg)
	if control == nil {
		fmt.Fprintln(os.Stderr, err)
		return protocol.ExitFailure
	}
	var m devicesMessage
	var files []*os.File
	if err == nil {
		files, err = cfg.make(&m)
	}
	if err != nil {
		m = devicesMessage{Error: err.Error()}
		files = nil
	}
	fds, err := sys.Descriptors(files)
	if err == nil {
		err = control.Send(m, fds...)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return protocol.ExitFailure
	}
	return 0
}

// make creates everything in this process's network namespace.
func (cfg *devicesConfig) make(m *devicesMessage) ([]*os.File, error) {
	if cfg.Exact {
		return cfg.change()
	}
	lo, err := netlink.LinkByName("lo")
	if err == nil {
		err = netlink.LinkSetUp(lo) // for the resolver
	}
	if err != nil {
		return nil, fmt.Errorf("set lo up: %w", err)
	}
	var own []netip.Addr
	if cfg.OwnServers {
		own = reachable(cfg.Servers)
	}
	files, err := netdev.AddDevices(&cfg.Spec, cfg.Device, cfg.OwnGateway)
	if err != nil {
		return nil, err
	}
	names := resolvFile{}
	for _, server := range cfg.Servers {
		names.was = fmt.Appendf(names.was, "nameserver %s\n", server)
	}
	at, others, resolver, err := freeResolver(&names)
	if err != nil {
		return nil, err
	}
	m.Resolver = at.Addr()
	files = append(files, resolver[:protocol.ResolverSockets]...)
	keep := resolver[protocol.ResolverSockets:]
	if len(cfg.Servers) == 0 {
		return append(files, keep...), nil
	}
	m.Inside = cfg.inside(own)
	if len(others) > 0 {
		// The container has been attached before. The earlier resolver knows other
		// networks.
		m.Inside = others[len(others)-1:]
	}
	from := slices.Concat(cfg.Servers, others)
	if cfg.AllServers {
		from = nil
	}
	redirected, err := redirectNames(cfg.Spec.ID, from, at, len(m.Inside) > 0)
	return slices.Concat(files, redirected, keep), err
}

// inside returns the name servers that the resolver can reach. The address of a server
// may now belong to a network of the swarm.
func (cfg *devicesConfig) inside(own []netip.Addr) []netip.Addr {
	return slices.DeleteFunc(own, func(a netip.Addr) bool {
		return slices.ContainsFunc(cfg.Spec.Interfaces, func(in model.Interface) bool {
			return slices.ContainsFunc(in.Addrs, func(p netip.Prefix) bool { return p.Contains(a) })
		})
	})
}

// reachable returns the servers that this network namespace has a route to.
func reachable(servers []netip.Addr) []netip.Addr {
	return slices.DeleteFunc(slices.Clone(servers), func(a netip.Addr) bool {
		routes, err := netlink.RouteGet(a.AsSlice())
		return !a.Is4() || err != nil || len(routes) == 0
	})
}
