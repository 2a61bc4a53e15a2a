package proxy

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/tcp/serving"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// TestStrangers: a client without credentials is served if it is a process of this user.
// That may be user 65534, as often in containers. In a user namespace 65534 stands for
// unmapped users too, and is refused.
func TestStrangers(t *testing.T) {
	const prefix, served, refused = "clients: ", "SOCKS true, HTTP true, forward true", "SOCKS false, HTTP false, forward false"
	if os.Getenv("OVND_TEST_NOBODY") != "" {
		t.Log(prefix + visit(t))
		return
	}
	ask := func(attr *syscall.SysProcAttr) string {
		cmd := exec.Command("/proc/self/exe", "-test.run=^TestStrangers$", "-test.v")
		cmd.Env = append(os.Environ(), "OVND_TEST_NOBODY=1")
		cmd.Dir, cmd.SysProcAttr = "/", attr
		out, err := cmd.CombinedOutput()
		_, answer, ok := strings.Cut(string(out), prefix)
		if err != nil || !ok {
			t.Fatalf("%v: %s", err, out)
		}
		answer, _, _ = strings.Cut(answer, "\n")
		return answer
	}
	alone := func(host int) []syscall.SysProcIDMap {
		return []syscall.SysProcIDMap{{ContainerID: overflowUID, HostID: host, Size: 1}}
	}
	if got := ask(&syscall.SysProcAttr{
		Cloneflags: syscall.CLONE_NEWUSER, UidMappings: alone(os.Getuid()), GidMappings: alone(os.Getgid()),
	}); got != refused {
		t.Errorf("clients that may belong to any user: %s", got)
	}
	if os.Geteuid() != 0 || !allUsersMapped() {
		t.Skip("only root becomes another user")
	}
	if got := ask(&syscall.SysProcAttr{Credential: &syscall.Credential{Uid: overflowUID, Gid: overflowUID}}); got != served {
		t.Errorf("clients of user %d: %s", overflowUID, got)
	}
}

// TestClosedSocket: the kernel returns root as the user of a closed socket. Its data must not
// be served.
func TestClosedSocket(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	c, s := connected(t, ln)
	_, _ = c.Write([]byte("early"))
	c.Close()
	eventually.Within(testTimeout).True(t, "the kernel has forgotten the user", func() bool {
		peer, err := peerSocket(s.LocalAddr(), s.RemoteAddr())
		return err == nil && peer == diagSocket{}
	})
	if OwnProcess(s) {
		t.Error("a client with a closed socket counts as root's")
	}
}

// TestSender: only the client's datagrams are relayed, with either way to look up the user.
func TestSender(t *testing.T) {
	ln, err := net.Listen("tcp4", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	_, c := connected(t, ln)
	relay, socket := udpSocket(t, 0), udpSocket(t, 0)
	from := serving.AddrPort(socket.LocalAddr())
	for name, find := range map[string]func(local, remote net.Addr) (diagSocket, error){"sock_diag": peerSocket, "/proc/net": listedSocket} {
		s, err := senderOf(c, relay, "0.0.0.0:0")
		if err != nil {
			t.Fatalf("client on this machine: %v", err)
		}
		s.find = find
		stranger := s
		stranger.uid++
		if stranger.sent(from) {
			t.Errorf("%s: accepted another user's datagram", name)
		}
		if s.sent(netip.AddrPortFrom(netip.MustParseAddr("127.0.0.2"), from.Port())) {
			t.Errorf("%s: accepted a datagram from another address", name)
		}
		for i := range 2 {
			if !s.sent(from) {
				t.Errorf("%s: refused datagram %d of the client", name, i)
			}
		}
		if s.sent(serving.AddrPort(udpSocket(t, 0).LocalAddr())) {
			t.Errorf("%s: accepted a datagram from another socket", name)
		}
		_ = socket.Close()
		if s.sent(from) {
			t.Errorf("%s: accepted a datagram from a closed socket", name)
		}
		socket = udpSocket(t, int(from.Port()))
	}
}

// TestUnknownSender: if the kernel does not know the client's user, only datagrams from the
// port that the client has named are relayed; without one the client is refused.
func TestUnknownSender(t *testing.T) {
	relay, socket := udpSocket(t, 0), udpSocket(t, 0)
	c := remoteConn{}
	if s, err := senderOf(c, relay, "0.0.0.0:0"); !errors.Is(err, errUnknownSender) {
		t.Errorf("client that names no port: %+v, %v, want errUnknownSender", s, err)
	}
	port := serving.AddrPort(socket.LocalAddr()).Port()
	s, err := senderOf(c, relay, fmt.Sprintf("0.0.0.0:%d", port))
	if err != nil {
		t.Fatal(err)
	}
	host := netip.MustParseAddr("192.0.2.9")
	if !s.sent(netip.AddrPortFrom(host, port)) || s.sent(netip.AddrPortFrom(host, port+1)) {
		t.Error("datagrams are not distinguished by their port")
	}
}

// A remoteConn is a connection from another machine.
type remoteConn struct{ net.Conn }

func (remoteConn) LocalAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1), Port: 1080} }

func (remoteConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(192, 0, 2, 9), Port: 4711} }

// udpSocket binds a port of 127.0.0.1.
func udpSocket(t *testing.T, port int) *net.UDPConn {
	t.Helper()
	c, err := net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1), Port: port})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// visit tells which proxies of this process serve a client of the same process.
func visit(t *testing.T) string {
	at := start(t, Config{Own: world{"web:80": webServer(t)}})
	method, _ := handshake(t, dialProxy(t, at), "", "")
	web := roundTrip(t, at, "GET http://web/ HTTP/1.1\r\nHost: web\r\n\r\n")

	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	echo := echoServer(t)
	f := &Forward{Dial: func(ctx context.Context) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", echo.String())
	}}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- f.Serve(ctx, ln) }()
	defer func() {
		cancel()
		<-done
	}()
	// If the client is refused, the connection may be reset before Dial returns.
	c, err := net.Dial("tcp", ln.Addr().String())
	if err == nil {
		defer c.Close()
		_ = c.SetDeadline(time.Now().Add(testTimeout))
		_, _ = c.Write([]byte("x")) // the connection may already be reset
		_, err = io.ReadFull(c, make([]byte, 1))
	}
	return fmt.Sprintf("SOCKS %t, HTTP %t, forward %t", method == methodNone, web.StatusCode == http.StatusOK, err == nil)
}

// A client whose user the kernel does not tell counts as a stranger.
func TestLookupOfUserFails(t *testing.T) {
	_, ours := connected(t, closing(net.Listen("tcp", "127.0.0.1:0"))(t))
	for name, call := range map[string]uint32{"socket": unix.SYS_SOCKET, "setsockopt": unix.SYS_SETSOCKOPT, "sendto": unix.SYS_SENDTO, "recvfrom": unix.SYS_RECVFROM} {
		t.Run(name, func(t *testing.T) {
			for len(diagSockets) > 0 {
				unix.Close(<-diagSockets)
			}
			before, _ := os.ReadDir("/proc/self/fd")
			lab.FailCall(t, call, 0, unix.EPERM)
			_, err := peerSocket(ours.LocalAddr(), ours.RemoteAddr())
			if _, known := userOf(ours, nil); known || OwnProcess(ours) || !strings.Contains(fmt.Sprint(err), name) {
				t.Errorf("the user is known, or the error is wrong: %v", err)
			}
			if after, _ := os.ReadDir("/proc/self/fd"); len(after) > len(before) {
				t.Errorf("%d descriptors are left", len(after)-len(before))
			}
		})
	}
	if first, again := OwnProcess(ours), OwnProcess(ours); !first || !again || len(diagSockets) != 1 {
		t.Errorf("two lookups have failed, or have left %d sockets for the next", len(diagSockets))
	}
}

func TestUnusableDiagAnswers(t *testing.T) {
	answer := func(kind uint16, first int32) []byte {
		b := make([]byte, unix.NLMSG_HDRLEN+diagMessageLen)
		binary.NativeEndian.PutUint16(b[4:], kind)
		binary.NativeEndian.PutUint32(b[unix.NLMSG_HDRLEN:], uint32(first))
		return b
	}
	for want, b := range map[error][]byte{errShort: nil, unix.EPERM: answer(unix.NLMSG_ERROR, -int32(unix.EPERM)), errNoSocket: answer(sockDiagByFamily, 0)} {
		if _, err := parseDiag(b, netip.MustParseAddrPort("127.0.0.1:1")); !errors.Is(err, want) {
			t.Errorf("%v, want %v", err, want)
		}
	}
}

func TestAssociationWithoutSocket(t *testing.T) {
	theirs, ours := connected(t, closing(net.Listen("tcp", "127.0.0.1:0"))(t))
	lab.FailCall(t, unix.SYS_SOCKET, 0, unix.EMFILE)
	New(Config{}).associate(t.Context(), &client{Conn: ours}, nil, "")
	ours.Close()
	expect(t, theirs, "\x05\x01")
}

func TestNoWayToFindUDPSockets(t *testing.T) {
	own := loopbackUDP(t).LocalAddr()
	lab.FailCall(t, unix.SYS_SENDTO, 0, unix.EPERM)
	if !isOwnSocket(own, own) {
		t.Error("/proc does not replace sock_diag")
	}
	lab.FailCall(t, unix.SYS_OPENAT, 0, unix.EACCES)
	if isOwnSocket(own, own) {
		t.Error("a socket of an unknown user is accepted")
	}
}
