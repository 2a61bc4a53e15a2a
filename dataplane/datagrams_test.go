package dataplane_test

import (
	"bytes"
	"net"
	"net/netip"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/lab"
)

// listenDatagrams returns a function that waits for a datagram at port 9 of a host.
func listenDatagrams(t *testing.T, host *lab.Host) (expect func(want []byte)) {
	var server net.PacketConn
	if err := host.Do(func() (err error) { server, err = net.ListenPacket("udp", ":9"); return err }); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { server.Close() })
	return func(want []byte) {
		t.Helper()
		server.SetDeadline(time.Now().Add(testTimeout))
		got := make([]byte, 1<<16)
		if n, _, err := server.ReadFrom(got); err != nil || !bytes.Equal(got[:n], want) {
			t.Fatalf("%d of %d bytes arrived: %v", n, len(want), err)
		}
	}
}

// The first datagram is the largest, has to wait for a session, and meets an interface with a small MTU.
func TestFirstDatagramOnNarrowInterface(t *testing.T) {
	w := probed(t, true)
	links, err := w.n1.host.Netlink().LinkList()
	for _, link := range links {
		if err == nil && link.Type() == "veth" {
			err = w.n1.host.Netlink().LinkSetMTU(link, 1400)
		}
	}
	var client net.Conn
	if err == nil {
		err = w.a.Do(func() (err error) { client, err = net.Dial("udp", "10.0.0.2:9"); return err })
	}
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	expect := listenDatagrams(t, w.b)
	for _, size := range []int{65507, 1390} { // the second has DF
		sent := noise(size, 1)
		if _, err := client.Write(sent); err != nil {
			t.Fatal(err)
		}
		expect(sent)
	}
	if lost := drops(w.n1.sw); lost[dataplane.DropTooBig.String()]+lost[dataplane.DropHoldFull.String()] > 0 {
		t.Errorf("dropped: %v", lost)
	}
	checkLedger(t, w.n1.sw)
}

// A sender may set DF in its fragments. Those stay one datagram when they are split again.
func TestFragmentsWithDF(t *testing.T) {
	w := probed(t, false)
	w.n1.sw.SetPathMTU(w.n2.vtep, 1000)
	expect, sent := listenDatagrams(t, w.b), noise(3000, 2)
	size, to := encap.UDPHeaderLen+len(sent), netip.MustParseAddr("10.0.0.2")
	whole := encap.PutIPv4(make([]byte, encap.IPv4HeaderLen+size), netip.MustParseAddr("10.0.0.1"), to, encap.ProtocolUDP, size)
	whole.SetID(7)
	copy(whole.Payload(), append([]byte{0, 9, 0, 9, byte(size >> 8), byte(size), 0, 0}, sent...))
	err := w.a.Do(func() error {
		fd, err := unix.Socket(unix.AF_INET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_RAW)
		if err != nil {
			return err
		}
		defer unix.Close(fd)
		for fragment := range whole.Fragments(make([]byte, 1400), 1400) {
			fragment[6] |= 0x40 // DF
			if err := unix.Sendto(fd, fragment, 0, &unix.SockaddrInet4{Addr: to.As4()}); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	expect(sent)
}

// A path is probed for the largest datagram that its networks send.
func TestLargestDatagramOfAPath(t *testing.T) {
	for encrypted, overhead := range map[bool]int{false: encap.PlainOverhead, true: encap.SealedOverhead} {
		w := probed(t, encrypted)
		if paths := w.n1.sw.Paths(); len(paths) != 1 || paths[0].MaxNative != w.snap.MTU+overhead {
			t.Errorf("encrypted %t: the paths are %+v, want one for %d bytes", encrypted, paths, w.snap.MTU+overhead)
		}
	}
}

// A message of a session that the kernel refuses is counted as dropped.
func TestControlMessageWithoutARoute(t *testing.T) {
	sw := probed(t, true).n1.sw
	sw.SendControl(netip.MustParseAddr("203.0.113.9"), make([]byte, 32))
	checkLedger(t, sw)
	if drops := sw.Stats().Total.Drops; len(drops) == 0 {
		t.Error("no drop is counted")
	}
}
