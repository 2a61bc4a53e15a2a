package veth

import (
	"errors"
	"fmt"
	"net"
	"os"
	"runtime"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane/tun"
	"github.com/ovnd/ovnd/encap"
)

// bufferSize is the requested size of a socket's buffers, in bytes. The kernel grants
// up to net.core.rmem_max and wmem_max.
const bufferSize = 4 << 20

// Create creates a device in the calling thread's network namespace, and returns the
// packet socket that reads the packets sent to it. The caller needs CAP_SYS_ADMIN,
// CAP_NET_ADMIN and CAP_NET_RAW in the user namespace of the network namespace. The
// device is down: set it up, and then call [AwaitCarrier].
func Create(name string, mac encap.MAC, mtu int) (*os.File, error) {
	runtime.LockOSThread()
	inside, err := currentNamespace()
	if err != nil {
		runtime.UnlockOSThread()
		return nil, fmt.Errorf("device %s: %w", name, err)
	}
	defer unix.Close(inside) //nolint:errcheck // nothing was written
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		runtime.UnlockOSThread()
		return nil, fmt.Errorf("device %s: create a network namespace: %w", name, err)
	}
	socket, err := createOutside(name, mac, mtu, inside)
	if back := unix.Setns(inside, unix.CLONE_NEWNET); back != nil {
		// The thread stays locked, so it ends with its goroutine and is not used again.
		return nil, errors.Join(err, closeSocket(socket), fmt.Errorf("device %s: return to its network namespace: %w", name, back))
	}
	runtime.UnlockOSThread()
	if err == nil {
		err = adaptInside(name, mtu)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("device %s: %w", name, err), closeSocket(socket))
	}
	return socket, nil
}

func closeSocket(f *os.File) error {
	if f == nil {
		return nil
	}
	return f.Close()
}

// currentNamespace returns a descriptor of the calling thread's network namespace. It
// needs no /proc.
func currentNamespace() (int, error) {
	s, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return -1, os.NewSyscallError("socket", err)
	}
	defer unix.Close(s) //nolint:errcheck // nothing was written
	ns, err := unix.IoctlRetInt(s, unix.SIOCGSKNS)
	if err != nil {
		return -1, fmt.Errorf("open the network namespace: %w", err)
	}
	unix.CloseOnExec(ns)
	return ns, nil
}

// createOutside creates the pair. Its first end is in the present namespace.
func createOutside(name string, mac encap.MAC, mtu, inside int) (*os.File, error) {
	attrs := netlink.NewLinkAttrs()
	attrs.Name, attrs.MTU = name, mtu
	pair := &netlink.Veth{
		LinkAttrs: attrs, PeerName: name, PeerNamespace: netlink.NsFd(inside), PeerHardwareAddr: net.HardwareAddr(mac[:]), PeerTxQLen: -1,
	}
	if err := netlink.LinkAdd(pair); err != nil {
		if errors.Is(err, unix.EOPNOTSUPP) {
			return nil, fmt.Errorf("this kernel has no veth devices: run \"modprobe veth\" as root: %w", err)
		}
		return nil, fmt.Errorf("create a veth pair: %w", err)
	}
	// The kernel would send IPv6 packets of its own, which would only be dropped.
	_ = os.WriteFile("/proc/sys/net/ipv6/conf/"+name+"/disable_ipv6", []byte("1"), 0)
	link, err := netlink.LinkByName(name)
	if err == nil {
		err = netlink.LinkSetUp(link)
	}
	if err != nil {
		return nil, fmt.Errorf("set the outer end up: %w", err)
	}
	return openSocket(link.Attrs().Index)
}

// openSocket returns a packet socket for all packets that arrive at a device. Each
// packet has a virtio_net_hdr before it.
func openSocket(device int) (*os.File, error) {
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("open a packet socket: %w", err)
	}
	f := os.NewFile(uintptr(fd), "packet socket")
	for _, o := range []struct {
		level, name, value int
		needed             bool
	}{
		{unix.SOL_PACKET, unix.PACKET_VNET_HDR, 1, true},
		{unix.SOL_PACKET, unix.PACKET_IGNORE_OUTGOING, 1, false}, // no other program sends
		{unix.SOL_SOCKET, unix.SO_RCVBUF, bufferSize, false},
		{unix.SOL_SOCKET, unix.SO_SNDBUF, bufferSize, false},
	} {
		if err := unix.SetsockoptInt(fd, o.level, o.name, o.value); err != nil && o.needed {
			return nil, errors.Join(fmt.Errorf("this kernel does not support PACKET_VNET_HDR on packet sockets: %w", err), f.Close())
		}
	}
	if err := unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: allProtocols, Ifindex: device}); err != nil {
		return nil, errors.Join(fmt.Errorf("bind a packet socket: %w", err), f.Close())
	}
	return f, nil
}

// allProtocols is ETH_P_ALL in network byte order.
const allProtocols = unix.ETH_P_ALL << 8

// adaptInside makes the container's end similar to a TUN device: its super-packets have the same
// maximum size, and it has no neighbours until the caller turns ARP on.
func adaptInside(name string, mtu int) error {
	link, err := netlink.LinkByName(name)
	if err != nil {
		return fmt.Errorf("find the device: %w", err)
	}
	if err := netlink.LinkSetARPOff(link); err != nil {
		return fmt.Errorf("switch ARP off: %w", err)
	}
	if err := netlink.LinkSetGSOMaxSize(link, tun.GSOMaxSize(mtu)); err != nil {
		return fmt.Errorf("limit super-packets: %w", err)
	}
	return nil
}

// carrierTimeout limits AwaitCarrier. The kernel needs about a millisecond.
const carrierTimeout = 30 * time.Second

// AwaitCarrier waits until the socket of Create can send to its device, which was just
// set up. The kernel handles the new carrier in the background. Until then it drops the
// socket's packets, and reports no error.
func AwaitCarrier(socket *os.File, name string) error {
	raw, err := socket.SyscallConn()
	if err != nil {
		return err
	}
	outer, err := unix.NewIfreq(name) // both ends have this name
	if err != nil {
		return fmt.Errorf("device %s: %w", name, err)
	}
	for began := time.Now(); time.Since(began) < carrierTimeout; time.Sleep(time.Millisecond) {
		cerr := raw.Control(func(fd uintptr) { err = unix.IoctlIfreq(int(fd), unix.SIOCGIFFLAGS, outer) })
		if err := errors.Join(cerr, err); err != nil {
			return fmt.Errorf("device %s: read the flags of its outer end: %w", name, err)
		}
		if outer.Uint16()&unix.IFF_RUNNING != 0 {
			// The kernel sets that flag just before it starts the device's queue, both under the RTNL lock. This request
			// waits for that lock, and its answer does not matter.
			return raw.Control(func(fd uintptr) { _, _ = unix.IoctlGetEthtoolDrvinfo(int(fd), name) })
		}
	}
	return fmt.Errorf("device %s has no carrier after %v", name, carrierTimeout)
}
