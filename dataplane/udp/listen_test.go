package udp

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane/internal/calltest"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// onLoopback returns a configuration for the namespace that [lab.Main] has made for the tests.
func onLoopback(t *testing.T, local string) Config {
	if err := netlink.LinkSetUp(&netlink.Device{Name: "lo"}); err != nil {
		t.Fatal(err)
	}
	return Config{Local: netip.MustParseAddrPort(local)}
}

func listen(t *testing.T, cfg Config) *Underlay {
	u, err := Listen(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(u.Close)
	return u
}

func TestListenCleansUpAfterErrors(t *testing.T) {
	try := func(cfg Config) func() error {
		return func() error {
			u, err := Listen(cfg)
			if err == nil {
				u.Close()
			}
			return err
		}
	}
	v4, wildcard := onLoopback(t, "127.0.0.1:0"), onLoopback(t, "[::]:0")
	for _, cfg := range []Config{v4, wildcard, {Local: v4.Local, RecvBuffer: 1, SparesBelow: 1 << 20}, {Local: v4.Local, SendBuffer: 1}} {
		calltest.WithFewDescriptors(t, try(cfg))
		calltest.Fails(t, unix.SYS_SETSOCKOPT, try(cfg))
	}
	calltest.Fails(t, unix.SYS_CONNECT, try(v4))
	calltest.Fails(t, unix.SYS_GETSOCKNAME, try(v4))
	for _, c := range []struct {
		cfg        Config
		call, flag uint32
		errno      unix.Errno
		want       string
	}{
		{v4, unix.SYS_BIND, 0, unix.EACCES, "is privileged"},
		{v4, unix.SYS_SETSOCKOPT, unix.IPPROTO_UDP, unix.EPERM, "UDP_GRO"},
		{wildcard, unix.SYS_SETSOCKOPT, unix.IPPROTO_UDP, unix.ENOPROTOOPT, "UDP_NO_CHECK6_RX"},
		{wildcard, unix.SYS_SOCKET, 0, unix.EAFNOSUPPORT, "underlay 0.0.0.0:0"}, // it has tried IPv4 too
	} {
		t.Run(c.want, func(t *testing.T) {
			lab.FailCall(t, c.call, c.flag, c.errno)
			if err := try(c.cfg)(); !strings.Contains(fmt.Sprint(err), c.want) {
				t.Errorf("error %v", err)
			}
		})
	}
}

func TestSparesGetFlowsOnlyWhenSpread(t *testing.T) {
	cfg := onLoopback(t, "127.0.0.1:0")
	cfg.SourcePorts, cfg.SparesBelow = 16, 1<<30
	u := listen(t, cfg)
	s := u.NewSender()
	atSpares := func() int {
		for port := range s.Ports() {
			s.Send(NewAddr(u.Local()), port, []byte("x"), 1, 0)
		}
		var got [2]int
		eventually.True(t, "all datagrams arrive", func() bool {
			for i, r := range u.Receivers() {
				n, _, _ := r.Receive()
				got[min(i, 1)] += n
			}
			return got[0]+got[1] == s.Ports()
		})
		return got[1]
	}
	before := atSpares()
	if u.Spread(true); before != 0 || atSpares() == 0 {
		t.Errorf("the spare sockets get %d datagrams, and %d after Spread", before, atSpares())
	}
}

func TestUnderlayWithoutSockets(t *testing.T) {
	calltest.ChecksDescriptors(t)
	u := listen(t, onLoopback(t, "127.0.0.1:0"))
	to, s := NewAddr(u.Local()), None().NewSender()
	_, sendErr := s.Send(to, s.DataPort(), []byte("x"), 1, 0)
	_, mtuErr := None().MTU(to)
	if probeErr := s.SendProbe(to, 0, []byte("x")); sendErr == nil || mtuErr == nil || probeErr == nil {
		t.Errorf("errors of None: %v, %v, %v", sendErr, mtuErr, probeErr)
	}
	calltest.Fails(t, unix.SYS_GETSOCKOPT, func() error { _, err := u.MTU(to); return err })
	calltest.WithFewDescriptors(t, func() error {
		if !u.ReleasePort(uint16(portOf(u.ports[0]))) {
			return unix.EMFILE
		}
		return nil
	})
	u.Close()
	if _, err := u.MTU(to); !errors.Is(err, ErrClosed) || u.ReleasePort(0) {
		t.Errorf("a closed underlay is still in use: %v", err)
	}
}

func TestLossInQueueIsReported(t *testing.T) {
	u, lost := listen(t, onLoopback(t, "127.0.0.1:0")), make(chan int, 1)
	u.OnLoss(func(_, bytes int, _ error) { lost <- bytes })
	lab.FailCall(t, unix.SYS_SENDMSG, 0, unix.EAGAIN) // so the queue sends it, and the kernel refuses port 0
	if _, err := u.NewSender().Send(NewAddr(netip.MustParseAddrPort("127.0.0.1:0")), 0, []byte("lost"), 4, 0); err != nil {
		t.Fatal(err)
	}
	eventually.True(t, "the loss is reported", func() bool { return len(lost) > 0 && <-lost == 4 })
}
