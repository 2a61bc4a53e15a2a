//go:build linux

package doctor

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane/tun"
	"github.com/ovnd/ovnd/dataplane/uring"
	"github.com/ovnd/ovnd/dataplane/veth"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/host/dnat"
	"github.com/ovnd/ovnd/internal/sandbox"
)

// probeName is argv[0] of the child that tries namespaces.
const probeName = "ovnd-doctor"

// A trial has the child's results in its namespaces. An error of 0 means success.
type trial struct {
	Mount unix.Errno // making the mounts private
	Proc  unix.Errno // mounting /proc; of a PID namespace only
	Sys   unix.Errno // writing /proc/sys/net
	TUN   tunTrial
	Veth  string // the error from creating a veth pair, or empty
	NAT   string // the error from adding a DNAT rule, or empty
}

// A tunTrial has the abilities of a TUN device that a node uses.
type tunTrial struct {
	Open, Create unix.Errno
	VnetHeader   bool // the device takes super-packets
	TSO, USO     bool // for TCP, for UDP
	// Ring is the error of reading from the device with io_uring.
	Ring unix.Errno
	// Refuses is set if the kernel refuses some valid super-packets.
	Refuses bool
}

// MaybeProbe runs the child's work and exits if this process was started as the child.
// Call it first in main, and first in the TestMain of tests that use the package.
func MaybeProbe() {
	sandbox.MaybeInit() // of the container that Examine runs
	if len(os.Args) != 2 || os.Args[0] != probeName {
		return
	}
	t := tryInside(os.Args[1] == "pid")
	if err := json.NewEncoder(os.Stdout).Encode(t); err != nil {
		os.Exit(1) // the parent has gone
	}
	os.Exit(0)
}

func tryInside(pidns bool) trial {
	var t trial
	// These calls return only errors of the kernel.
	t.Mount = errno(unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""))
	t.Sys = errno(os.WriteFile("/proc/sys/net/ipv4/ip_unprivileged_port_start", []byte("0"), 0))
	if pidns && t.Mount == 0 {
		t.Proc = errno(unix.Mount("proc", "/proc", "proc", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC|inode.AtimeFlags("/proc"), ""))
	}
	t.TUN = tryTUN("ovnd-doctor0")
	if t.TUN.USO {
		t.TUN.Refuses, _ = tun.RefusesSuperPackets() // after an error it is unknown
	}
	pair, err := veth.Create("ovnd-doctor1", encap.MAC{0x02}, 1500)
	if err == nil {
		err = pair.Close()
	}
	if err != nil {
		t.Veth = err.Error()
	}
	at := netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 1}), 1)
	nat := dnat.Redirection{Table: probeName, From: []netip.AddrPort{at}, To: at}
	if err := nat.Install(); err != nil {
		t.NAT = err.Error()
	}
	return t
}

// errno returns the errno in err: 0 for nil, EIO for an error without one.
func errno(err error) unix.Errno {
	if err == nil {
		return 0
	}
	if n, ok := errors.AsType[unix.Errno](err); ok {
		return n
	}
	return unix.EIO
}

// tryTUN creates a device in the calling thread's network namespace. The device is
// removed when tryTUN returns.
func tryTUN(name string) (t tunTrial) {
	fd, err := unix.Open(tunPath, unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		t.Open = errno(err)
		return t
	}
	defer unix.Close(fd) //nolint:errcheck // nothing was written
	ifr, err := unix.NewIfreq(name)
	if err != nil {
		t.Create = unix.EINVAL
		return t
	}
	ifr.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI | unix.IFF_VNET_HDR)
	t.Create = errno(unix.IoctlIfreq(fd, unix.TUNSETIFF, ifr))
	if t.Create != 0 {
		return t
	}
	t.VnetHeader = unix.IoctlIfreq(fd, unix.TUNGETIFF, ifr) == nil && ifr.Uint16()&unix.IFF_VNET_HDR != 0
	const tso = unix.TUN_F_CSUM | unix.TUN_F_TSO4 | unix.TUN_F_TSO6
	t.TSO = unix.IoctlSetInt(fd, unix.TUNSETOFFLOAD, tso) == nil
	t.USO = unix.IoctlSetInt(fd, unix.TUNSETOFFLOAD, tso|unix.TUN_F_USO4|unix.TUN_F_USO6) == nil
	t.Ring = tryRing(fd)
	return t
}

// tryRing reads from a device without packets, with io_uring.
func tryRing(fd int) unix.Errno {
	ring, err := uring.New()
	if err != nil {
		return errno(err)
	}
	defer ring.Close()
	ring.PrepRead(fd, make([]byte, 1))
	if err := ring.Submit()[0].Err(); !errors.Is(err, unix.EAGAIN) {
		return errno(err)
	}
	return 0
}

// Namespaces of a sandbox.
const (
	lessNamespaces = unix.CLONE_NEWUSER | unix.CLONE_NEWNET | unix.CLONE_NEWNS | unix.CLONE_NEWUTS
	allNamespaces  = lessNamespaces | unix.CLONE_NEWPID
)

var errLate = errors.New("the machine is too busy to examine it in time")

// try runs the child in new namespaces, like a sandbox's init. It returns a
// [unix.Errno] if the kernel refuses to create them, and errLate if ctx ends before.
func try(ctx context.Context, flags uintptr) (t trial, err error) {
	kind := "nopid"
	if flags&unix.CLONE_NEWPID != 0 {
		kind = "pid"
	}
	cmd := exec.CommandContext(ctx, "/proc/self/exe")
	cmd.Args = []string{probeName, kind}
	cmd.Dir = string(filepath.Separator)
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:  flags,
		UidMappings: []syscall.SysProcIDMap{{ContainerID: os.Geteuid(), HostID: os.Geteuid(), Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{ContainerID: os.Getegid(), HostID: os.Getegid(), Size: 1}},
		AmbientCaps: []uintptr{unix.CAP_SYS_ADMIN, unix.CAP_NET_ADMIN, unix.CAP_NET_RAW},
	}
	out, err := cmd.Output()
	if err != nil {
		if e, ok := errors.AsType[unix.Errno](err); ok {
			return t, e
		}
		if ctx.Err() != nil {
			return t, errLate
		}
		return t, fmt.Errorf("run a process in new namespaces: %w", err)
	}
	if err := json.Unmarshal(out, &t); err != nil {
		return t, fmt.Errorf("the process in new namespaces printed no result: %w", err)
	}
	return t, nil
}
