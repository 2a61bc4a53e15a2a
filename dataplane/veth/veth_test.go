package veth

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane/internal/calltest"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/dataplane/tun"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/lab"
)

func TestMain(m *testing.M) { lab.Main(m) }

// newDevice creates a device on a new host, and returns its socket.
func newDevice(t *testing.T, l *lab.Lab, name, addr string, mtu int) (*lab.Host, *os.File) {
	t.Helper()
	h, p := l.Host(name), netip.MustParsePrefix(addr)
	var socket *os.File
	err := h.Do(func() (err error) {
		if socket, err = Create("eth0", encap.EndpointMAC(p.Addr()), mtu); err != nil {
			return err
		}
		link, err := netlink.LinkByName("eth0")
		if err != nil {
			return err
		}
		if links, err := netlink.LinkList(); err != nil || len(links) != 2 {
			t.Errorf("%d devices beside %s, %v: want lo alone", len(links)-1, name, err)
		}
		a, err := netlink.ParseAddr(addr)
		if err == nil {
			err = netlink.AddrAdd(link, a)
		}
		if err == nil {
			err = netlink.LinkSetUp(link)
		}
		if err == nil {
			err = AwaitCarrier(socket, "eth0")
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { socket.Close() })
	return h, socket
}

// A new device gets the first packet that is delivered to it.
func TestFirstPacket(t *testing.T) {
	for i := 0; i < 100 && !t.Failed(); i++ {
		t.Run(strconv.Itoa(i), func(t *testing.T) {
			h, socket := newDevice(t, lab.New(t), "a", "10.1.0.1/24", 1450)
			if _, err := socket.Write(make([]byte, pkt.MetaLen+encap.EthernetHeaderLen+40)); err != nil {
				t.Fatal(err)
			}
			if got := h.Stats("eth0").RxPackets; got != 1 {
				t.Errorf("the device received %d packets, want 1", got)
			}
		})
	}
}

// Check tells a socket whose device was removed from one that works.
func TestRemovedDevice(t *testing.T) {
	h, socket := newDevice(t, lab.New(t), "a", "10.1.0.1/24", 1450)
	link, err := h.Netlink().LinkByName("eth0")
	if err == nil {
		err = errors.Join(Check(socket), h.Netlink().LinkDel(link))
	}
	if err != nil {
		t.Fatal(err)
	}
	if err := Check(socket); !errors.Is(err, ErrRemoved) {
		t.Errorf("after the removal: %v, want %v", err, ErrRemoved)
	}
}

func TestCreateCleansUpAfterErrors(t *testing.T) {
	create := func() error {
		socket, err := Create(fmt.Sprint("v", rand.Uint32()), encap.MAC{2}, 1450) // the kernel removes old devices late
		return errors.Join(err, closeSocket(socket))
	}
	calltest.WithFewDescriptors(t, create)
	for _, call := range []uint32{unix.SYS_UNSHARE, unix.SYS_SETNS, unix.SYS_SETSOCKOPT} {
		calltest.Fails(t, call, create)
	}
	calltest.Fails(t, unix.SYS_BIND, func() error { _, err := openSocket(1); return err })
	lab.FailCall(t, unix.SYS_SENDTO, 0, unix.EOPNOTSUPP)
	if err := create(); !strings.Contains(fmt.Sprint(err), "modprobe veth") {
		t.Errorf("on a kernel without veth: %v", err)
	}
}

func TestOtherDescriptorsAreRefused(t *testing.T) {
	calltest.ChecksDescriptors(t)
	null, _ := os.Open(os.DevNull)
	socket, _ := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	for name, f := range map[string]*os.File{"nil": nil, "a file": null, "a socket of another family": os.NewFile(uintptr(socket), "udp")} {
		carrierErr := AwaitCarrier(f, name)
		if err := Check(f); err == nil || carrierErr == nil {
			t.Errorf("%s: Check returns %v, AwaitCarrier %v", name, err, carrierErr)
		}
		f.Close()
	}
}

func TestLimitsAndNameOfDevice(t *testing.T) {
	socket, err := Create("down0", encap.MAC{2}, 1450)
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close()
	if _, err := Create("down0", encap.MAC{2}, 1450); !errors.Is(err, unix.EEXIST) {
		t.Errorf("a second device with the name: %v", err)
	}
	if link, _ := netlink.LinkByName("down0"); int(link.Attrs().GSOMaxSize) != tun.GSOMaxSize(1450) || link.Attrs().MTU != 1450 {
		t.Errorf("attributes %+v", link.Attrs())
	}
	netlink.LinkDel(&netlink.Device{Name: "down0"})
}
