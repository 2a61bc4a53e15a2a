package sockets

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// TestMain runs the tests in a network namespace of their own.
func TestMain(m *testing.M) {
	lab.Enter()
	os.Exit(m.Run())
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// missFirstReset makes a socket ignore the reset that a close sends. Unlike the answer to a segment, that has an ACK.
func missFirstReset(c *net.TCPConn) {
	const flagsAt, resetAndAck = 13, 0x14
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_B | unix.BPF_ABS, K: flagsAt},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: resetAndAck, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: 0},
		{Code: unix.BPF_RET | unix.BPF_K, K: 1 << 20},
	}
	must(c.SyscallConn()).Control(func(fd uintptr) {
		must(0, unix.SetsockoptSockFprog(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}))
	})
}

func TestAbortAnswersServerThatMissesReset(t *testing.T) {
	if err := netlink.LinkSetUp(must(netlink.LinkByName("lo"))); err != nil {
		t.Fatal(err)
	}
	if !Prepared("/proc/sys") {
		must(0, Prepare("/proc/sys"))
	}
	var p *Pool
	p = NewPool(func() error { return p.Add(Open()) }, nil)
	defer p.Fail(ErrNone)
	ln := must(net.ListenTCP("tcp4", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}))
	defer ln.Close()
	// If this process pauses, the stand-in may have gone before the server sends. So the test tries again.
	eventually.Within(30*time.Second).True(t, "the server gets a second reset", func() bool {
		fd := must(p.Take(t.Context(), netip.MustParseAddrPort("192.0.2.7:0")))
		unix.Connect(fd, &unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}, Port: ln.Addr().(*net.TCPAddr).Port})
		server := must(ln.AcceptTCP())
		defer server.Close()
		missFirstReset(server)
		p.Abort(fd)
		for began := time.Now(); time.Since(began) < standInTime; time.Sleep(time.Millisecond) {
			if _, err := server.Write([]byte{0}); err != nil {
				return errors.Is(err, syscall.ECONNRESET)
			}
		}
		return false
	})
}
