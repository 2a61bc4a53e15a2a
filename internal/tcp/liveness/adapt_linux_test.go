package liveness

import (
	"net"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/udp/sendq"
)

func TestMain(m *testing.M) { lab.Main(m) }

// A connection on a slow line gets more time for an acknowledgment, and one on loopback does not.
func TestTimeoutFollowsRoundTrip(t *testing.T) {
	l := lab.New(t)
	near, far := l.Host("near"), l.Host("far")
	l.ImpairedVeth(1500,
		lab.End{Host: near, Name: "eth0", Addrs: []string{"192.0.2.1/24"}},
		lab.End{Host: far, Name: "eth0", Addrs: []string{"192.0.2.2/24"}}, lab.Impairment{Delay: 150 * time.Millisecond})
	var listener net.Listener
	if err := far.Do(func() (err error) { listener, err = net.Listen("tcp", "192.0.2.2:2377"); return err }); err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	timeoutFrom := func(h *lab.Host) time.Duration {
		var conn net.Conn
		if err := h.Do(func() (err error) { conn, err = Dial(t.Context(), "192.0.2.2:2377"); return err }); err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		conn = Adapt(conn)
		if _, err := conn.Write([]byte("heartbeat")); err != nil {
			t.Fatal(err)
		}
		var ms int
		_ = sendq.RawSocket(conn).Control(func(fd uintptr) { ms, _ = unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT) })
		return time.Duration(ms) * time.Millisecond
	}
	if got := timeoutFrom(far); got != Timeout {
		t.Errorf("on loopback the timeout is %v", got)
	}
	if got := timeoutFrom(near); got <= Timeout || got > maxTimeout {
		t.Errorf("on a slow line the timeout is %v", got)
	}
}
