package tun

import (
	"errors"
	"fmt"
	"os"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
	wgtun "golang.zx2c4.com/wireguard/tun"

	"github.com/ovnd/ovnd/dataplane/sched"
	"github.com/ovnd/ovnd/encap"
)

const clonePath = "/dev/net/tun"

// Flags of TUNSETOFFLOAD.
const (
	tcpOffloads = unix.TUN_F_CSUM | unix.TUN_F_TSO4 | unix.TUN_F_TSO6
	udpOffloads = unix.TUN_F_USO4 | unix.TUN_F_USO6
)

// MaxQueues is the kernel's limit of queues per device (MAX_TAP_QUEUES in
// drivers/net/tun.c).
const MaxQueues = 256

// Create creates the TUN device name in the calling thread's network namespace, with an
// MTU in bytes. It has checksum and TSO offload, USO offload if the kernel supports it,
// and a GSO limit with which one super-packet takes one UDP_SEGMENT send. The caller
// needs CAP_NET_ADMIN in the namespace, which its owner has. The caller adds addresses
// and routes, and sets the device up.
//
// Create returns one file per queue. They are in blocking mode and not in the runtime's
// poller, so traffic does not wake a process that only keeps them open. The device
// exists until the last file, or duplicate of one, is closed.
func Create(name string, mtu, queues int) ([]*os.File, error) {
	files, err := openQueues(name, unix.IFF_TUN, queues)
	if err != nil {
		return nil, err
	}
	if err := configureTUN(name, files[0], mtu); err != nil {
		closeAll(files)
		return nil, err
	}
	return files, nil
}

// configureTUN sets the offloads, MTU and limits of a new TUN device, by one of its queues.
func configureTUN(name string, queue *os.File, mtu int) error {
	own, err := Duplicate(queue)
	if err != nil {
		return fmt.Errorf("TUN device %s: duplicate descriptor: %w", name, err)
	}
	dev, err := wgtun.CreateTUNFromFile(own, mtu)
	if err != nil {
		_ = own.Close()
		return fmt.Errorf("TUN device %s: offloads and MTU %d: %w", name, mtu, err)
	}
	return errors.Join(setLimits(name, mtu), closeDevice(dev))
}

// closeDevice closes the descriptor of dev, and waits until its listener for events has ended.
func closeDevice(dev wgtun.Device) error {
	err := dev.Close()
	for range dev.Events() { // the listener closes the channel when it ends
	}
	// wireguard/tun wakes its listener through a pipe. The listener may have ended
	// by itself and closed it.
	if errors.Is(err, unix.EPIPE) || errors.Is(err, os.ErrClosed) {
		return nil
	}
	return err
}

// maxTAPMTU is the kernel's limit for the MTU of a TAP device.
const maxTAPMTU = 65535 - encap.EthernetHeaderLen

// CreateTAP is like [Create] for an Ethernet device. It fails if the name is taken.
func CreateTAP(name string, mac encap.MAC, mtu, queues int) ([]*os.File, error) {
	files, err := openQueues(name, unix.IFF_TAP|unix.IFF_TUN_EXCL, queues)
	if err != nil {
		return nil, err
	}
	if err := configureTAP(name, files[0], mac, min(mtu, maxTAPMTU)); err != nil {
		closeAll(files)
		return nil, err
	}
	return files, nil
}

// configureTAP is like configureTUN. It does without wireguard/tun, whose tables for each device would take a third
// of a shim's memory.
func configureTAP(name string, queue *os.File, mac encap.MAC, mtu int) error {
	fd := int(queue.Fd())
	if unix.IoctlSetInt(fd, unix.TUNSETOFFLOAD, tcpOffloads|udpOffloads) != nil { // before Linux 6.2
		if err := unix.IoctlSetInt(fd, unix.TUNSETOFFLOAD, tcpOffloads); err != nil {
			return fmt.Errorf("TAP device %s: offloads: %w", name, err)
		}
	}
	link := &netlink.Device{Name: name}
	if err := errors.Join(netlink.LinkSetHardwareAddr(link, mac[:]), netlink.LinkSetMTU(link, mtu)); err != nil {
		return fmt.Errorf("TAP device %s: MAC %s and MTU %d: %w", name, mac, mtu, err)
	}
	return setLimits(name, mtu)
}

// openQueues creates a device with the flags of TUNSETIFF for its kind.
func openQueues(name string, flags uint16, queues int) (files []*os.File, err error) {
	if queues < 1 || queues > MaxQueues {
		return nil, fmt.Errorf("TUN device %s: %d queues: must be 1 to %d", name, queues, MaxQueues)
	}
	if queues > 1 {
		flags |= unix.IFF_MULTI_QUEUE
	}
	for range queues {
		f, err := openQueue(name, flags)
		if err != nil {
			closeAll(files)
			return nil, err
		}
		files = append(files, f)
		flags &^= unix.IFF_TUN_EXCL // the device exists now
	}
	return files, nil
}

func openQueue(name string, flags uint16) (*os.File, error) {
	fd, err := unix.Open(clonePath, unix.O_RDWR|unix.O_CLOEXEC, 0)
	switch {
	case errors.Is(err, unix.ENOENT), errors.Is(err, unix.ENODEV), errors.Is(err, unix.ENXIO):
		return nil, fmt.Errorf("open %s: %w: load the module (modprobe tun) or pass the device into this container", clonePath, err)
	case errors.Is(err, unix.EACCES), errors.Is(err, unix.EPERM):
		return nil, fmt.Errorf("open %s: %w: it must be readable and writable for this user (mode 0666 is usual)", clonePath, err)
	case err != nil:
		return nil, fmt.Errorf("open %s: %w", clonePath, err)
	}
	ifr, err := unix.NewIfreq(name)
	if err != nil {
		_ = unix.Close(fd)
		return nil, fmt.Errorf("TUN device name %q: %w", name, err)
	}
	ifr.SetUint16(flags | unix.IFF_NO_PI | unix.IFF_VNET_HDR)
	if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, ifr); err != nil {
		_ = unix.Close(fd)
		if errors.Is(err, unix.EPERM) {
			return nil, fmt.Errorf("TUN device %s: %w: CAP_NET_ADMIN is missing in this network namespace", name, err)
		}
		return nil, fmt.Errorf("TUN device %s: %w", name, err)
	}
	return os.NewFile(uintptr(fd), clonePath), nil
}

// Duplicate returns another file for the same queue, in the same mode.
func Duplicate(f *os.File) (*os.File, error) {
	fd, err := sched.Dup(f)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), f.Name()), nil
}

func closeAll(files []*os.File) {
	for _, f := range files {
		_ = f.Close()
	}
}

// maxTCPHeader is how many bytes of gso_max_size the kernel reserves for headers
// when it sizes a TCP super-packet: MAX_TCP_HEADER + 1, in its largest
// configuration.
const maxTCPHeader = 320 + 1

// GSOMaxSize returns the gso_max_size in bytes for a device with an MTU. With it, a TCP
// super-packet from the device takes one UDP_SEGMENT send after each segment has got
// its outer headers, whether the network is encrypted or not.
func GSOMaxSize(mtu int) int {
	const (
		tcpIPv4   = encap.IPv4HeaderLen + encap.TCPHeaderLen + 12 // with timestamps
		legacyMax = 65536                                         // GSO_LEGACY_MAX_SIZE: larger ones are IPv6 jumbograms
	)
	size := encap.SegmentsPerSend(mtu)*(mtu-tcpIPv4) + maxTCPHeader
	return max(min(size, legacyMax), mtu)
}

// queueLen is the number of super-packets that the device queues for its reader before
// it drops any. The kernel's default of 500 fills in 6 ms at 80,000 packets per second,
// and on a busy machine the reader waits that long for a CPU.
const queueLen = 1000

// setLimits sets GSO limit and queue length.
func setLimits(name string, mtu int) error {
	link, err := netlink.LinkByName(name)
	if err != nil {
		return fmt.Errorf("TUN device %s: find link: %w", name, err)
	}
	size := GSOMaxSize(mtu)
	if err := netlink.LinkSetGSOMaxSize(link, size); err != nil {
		return fmt.Errorf("TUN device %s: gso_max_size %d: %w", name, size, err)
	}
	if err := netlink.LinkSetTxQLen(link, queueLen); err != nil {
		return fmt.Errorf("TUN device %s: queue length %d: %w", name, queueLen, err)
	}
	return nil
}
