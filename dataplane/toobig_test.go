package dataplane

import (
	"errors"
	"net"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/lab"
)

// A sandbox that sends only too large packets does not use up the ICMP errors of
// other sandboxes.
func TestTooBigForEach(t *testing.T) {
	w := twoNodes(t, 9000, false)
	w.network("net", 4097, 1450, "10.10.0.0/16")
	w.nodes[1].sandbox("sb", "net", "10.10.0.4/16")
	flood := sendsTooBig(t, w.nodes[0].sandbox("sf", "net", "10.10.0.2/16"), nil)
	other := sendsTooBig(t, w.nodes[0].sandbox("sa", "net", "10.10.0.3/16"), nil)
	var flooding sync.WaitGroup
	flooding.Go(func() {
		for err := error(nil); !errors.Is(err, net.ErrClosed); {
			_, err = flood.Write(make([]byte, 7000))
		}
	})
	defer flooding.Wait()
	defer flood.Close()
	defer other.Close()
	w.nodes[0].waitDrops(DropTooBig, 1000)
	const tries = 50
	answered := 0
	for range tries {
		_, err := other.Write(make([]byte, 7000))
		for end := time.Now().Add(100 * time.Millisecond); err == nil && time.Now().Before(end); time.Sleep(time.Millisecond) {
			err = pendingError(other)
		}
		if errors.Is(err, unix.EMSGSIZE) {
			answered++
		}
	}
	if answered < tries/2 {
		t.Errorf("%d of %d datagrams got an ICMP error", answered, tries)
	}
}

// sendsTooBig returns a socket that ignores the path MTU known to the kernel. from may be nil.
func sendsTooBig(t *testing.T, s *sandbox, from *net.UDPAddr) *net.UDPConn {
	t.Helper()
	var udp *net.UDPConn
	to := &net.UDPAddr{IP: net.IPv4(10, 10, 0, 4), Port: 9}
	link, err := s.host.Netlink().LinkByName("eth0")
	if err == nil {
		err = s.host.Netlink().LinkSetMTU(link, 8000)
	}
	if err == nil {
		err = s.host.Do(func() (err error) { udp, err = net.DialUDP("udp", from, to); return err })
	}
	if err != nil {
		t.Fatal(err)
	}
	withFD(udp, func(fd int) error {
		return unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_PROBE)
	})
	return udp
}

func pendingError(c *net.UDPConn) (err error) {
	withFD(c, func(fd int) error {
		errno, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_ERROR)
		if errno != 0 {
			err = unix.Errno(errno)
		}
		return nil
	})
	return err
}

func withFD(c *net.UDPConn, do func(fd int) error) {
	raw, err := c.SyscallConn()
	if err == nil {
		_ = raw.Control(func(fd uintptr) { err = do(int(fd)) })
	}
	if err != nil {
		panic(err)
	}
}

func TestTooBigWithoutKnownMTU(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		a := r.port("a", "10.0.0.2", PortConfig{})
		lab.FailCall(t, unix.SYS_SENDMSG, 0, unix.EMSGSIZE)
		lab.FailCall(t, unix.SYS_CONNECT, 0, unix.ENETUNREACH)
		r.send(a, udpOut)
		r.expect("drop too_big 1")
	})
}

// Only a sender whose datagrams with DF all have the ID 0 gets an error. Those of others are fragmented.
func TestDatagramsWithDFOnNarrowPath(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.change(withIdentity)
		a := r.port("a", "10.0.0.2", PortConfig{})
		r.send(a, udpOut)
		r.collect()
		r.SetPathMTU(n2, 1020+encap.PlainOverhead)
		sendWithID := func(id uint16) {
			ip := encap.IPv4(build(udpOut + " 1400"))
			ip.SetID(id)
			ip.UpdateChecksum()
			r.sendSuper(a, withMeta(ip))
		}
		ids := map[uint16]bool{}
		for _, id := range []uint16{7, 7, 0} {
			sendWithID(id)
			r.expect("n2: fragment 0+1000 10.0.0.2 > 10.0.0.20", "n2: fragment 1000+380 10.0.0.2 > 10.0.0.20")
			ids[encap.IPv4(r.last["n2"][encap.EthernetHeaderLen:]).ID()] = true
		}
		equal(t, "IDs of three datagrams", len(ids), 3)
		sendWithID(0)
		r.expect("drop too_big 1", "a: icmp/3/4 10.0.0.1 > 10.0.0.2")
	}, withSessions)
}
