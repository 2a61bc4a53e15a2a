package veth

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane/internal/calltest"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/dataplane/tun"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/lab"
)

func TestMain(m *testing.M) { lab.Main(m) }

// newDevice creates a device on a new host.
func newDevice(t *testing.T, l *lab.Lab, name, addr string, mtu int) (*lab.Host, *Device) {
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
	d, err := Adopt(socket, Config{MAC: encap.EndpointMAC(p.Addr()), Addr: p.Addr(), Dropped: func(int) { t.Log("dropped by", name) }})
	if err != nil {
		t.Fatal(err)
	}
	return h, d
}

// A new device gets the first packet that is delivered to it.
func TestFirstPacket(t *testing.T) {
	for i := 0; i < 100 && !t.Failed(); i++ {
		t.Run(strconv.Itoa(i), func(t *testing.T) {
			h, d := newDevice(t, lab.New(t), "a", "10.1.0.1/24", 1450)
			defer d.Close()
			d.Deliver(make([]byte, pkt.MetaLen+40), 1)
			if got := h.Stats("eth0").RxPackets; got != 1 {
				t.Errorf("the device received %d packets, want 1", got)
			}
		})
	}
}

// Check tells a socket whose device was removed from one that works.
func TestRemovedDevice(t *testing.T) {
	h, d := newDevice(t, lab.New(t), "a", "10.1.0.1/24", 1450)
	defer d.Close()
	link, err := h.Netlink().LinkByName("eth0")
	if err == nil {
		err = errors.Join(Check(d.socket), h.Netlink().LinkDel(link))
	}
	if err != nil {
		t.Fatal(err)
	}
	if err := Check(d.socket); !errors.Is(err, ErrRemoved) {
		t.Errorf("after the removal: %v, want %v", err, ErrRemoved)
	}
}

// Two containers exchange TCP super-packets, small packets and pings.
func TestDevices(t *testing.T) {
	l := lab.New(t)
	const mtu = 1450
	a, da := newDevice(t, l, "a", "10.1.0.1/24", mtu)
	b, db := newDevice(t, l, "b", "10.1.0.2/24", mtu)
	largest := 0
	ended := make(chan error, 2)
	connect := func(from, to *Device) {
		ended <- from.Run(func(frames [][]byte) {
			for _, f := range frames {
				if from == da {
					largest = max(largest, len(f)-pkt.MetaLen)
				}
				to.Deliver(f, 1)
			}
		})
	}
	go connect(da, db)
	go connect(db, da)

	if err := a.Ping(t.Context(), netip.MustParseAddr("10.1.0.2"), lab.Ping{Size: mtu, DF: true}); err != nil {
		t.Error(err)
	}
	var ln net.Listener
	err := b.Do(func() (err error) { ln, err = net.Listen("tcp", "10.1.0.2:80"); return err })
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	got := make(chan [32]byte, 1)
	go func() {
		defer close(got)
		c, err := ln.Accept()
		if err != nil {
			return
		}
		defer c.Close()
		h := sha256.New()
		if _, err := io.Copy(h, c); err == nil {
			got <- [32]byte(h.Sum(nil))
		}
	}()
	var c net.Conn
	if err := a.Do(func() (err error) { c, err = net.DialTimeout("tcp", "10.1.0.2:80", 10*time.Second); return err }); err != nil {
		t.Fatal(err)
	}
	h := sha256.New()
	const size = 100 << 20
	began := time.Now()
	if _, err := io.CopyN(io.MultiWriter(c, h), rand.NewChaCha8([32]byte{1}), size); err != nil {
		t.Error(err)
	}
	_ = c.Close()
	if sum := <-got; sum != [32]byte(h.Sum(nil)) {
		t.Error("data arrived changed")
	}
	t.Logf("%.1f Gbit/s", size*8/time.Since(began).Seconds()/1e9)
	for _, d := range []*Device{da, db} {
		if err := d.Close(); err != nil {
			t.Error(err)
		}
		if err := <-ended; err != nil {
			t.Error(err)
		}
	}
	if largest < 10*mtu {
		t.Errorf("the largest packet has %d bytes: no super-packets", largest)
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
		if _, err := Adopt(f, Config{}); err == nil || carrierErr == nil {
			t.Errorf("%s: Adopt returns %v, AwaitCarrier %v", name, err, carrierErr)
		}
	}
}

func TestAliasAndEndOfDevice(t *testing.T) {
	client, server := netip.MustParseAddrPort("10.1.0.2:40000"), netip.MustParseAddrPort("10.2.0.1:80")
	h, first := newDevice(t, lab.New(t), "a", "10.1.0.1/24", 1450)
	unix.Close(first.writer)
	dropped := 0
	d, err := Adopt(first.socket, Config{MAC: first.mac, Addr: server.Addr(), Alias: netip.MustParseAddr("10.1.0.1"), Dropped: func(n int) { dropped += n }})
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close()
	syn := append(make([]byte, pkt.MetaLen), encap.NewTCPSegment(client, server, encap.TCPFlagSYN, 0, 0, 0)...)
	d.Deliver(syn, 1)
	d.socket.SetReadDeadline(time.Now().Add(time.Minute))
	err = d.Run(func(frames [][]byte) {
		for _, f := range frames {
			if ip, err := encap.ParseIP(f[pkt.MetaLen:]); err == nil && ip.Src() == server.Addr() { // the kernel's reset
				link, _ := h.Netlink().LinkByName("eth0")
				h.Netlink().LinkDel(link)
			}
		}
	})
	if d.Deliver(syn, 3); !errors.Is(err, unix.ENETDOWN) || dropped != 3 {
		t.Errorf("after the removal Run returns %v, and %d packets are dropped", err, dropped)
	}
}

func TestRefusedSuperPacketIsSplit(t *testing.T) {
	h, d := newDevice(t, lab.New(t), "a", "10.1.0.1/24", 1450)
	defer d.Close()
	const length = encap.UDPHeaderLen + 300
	frame := make([]byte, pkt.MetaLen+encap.IPv4HeaderLen+length)
	noIP := d.writeSplit(frame)
	ip := encap.PutIPv4(frame[pkt.MetaLen:], netip.MustParseAddr("10.1.0.2"), netip.MustParseAddr("10.1.0.1"), encap.ProtocolUDP, length)
	encap.UDP(ip.Payload()).SetLength(length)
	if single := d.writeSplit(frame); noIP == nil || single == nil {
		t.Errorf("errors for what cannot be split: %v, %v", noIP, single)
	}
	pkt.Meta{ // no kernel accepts this header length
		Flags: pkt.NeedsChecksum, GSO: pkt.GSOUDP, GSOSize: 100, HeaderLen: 1000, CsumStart: encap.IPv4HeaderLen, CsumOffset: encap.UDPChecksumOffset,
	}.Put(frame)
	if d.Deliver(frame, 3); h.Stats("eth0").RxPackets != 3 {
		t.Errorf("the device received %d packets, want 3", h.Stats("eth0").RxPackets)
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
