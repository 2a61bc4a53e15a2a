package handover

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/udp/datagram"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// freePort returns an address at which nothing listens.
func freePort() netip.AddrPort {
	l := must(net.Listen("tcp4", "127.0.0.1:0"))
	defer l.Close()
	return l.Addr().(*net.TCPAddr).AddrPort()
}

// TestHandover plays all three processes. Clients that come between the nodes are served by the new one.
// A socket that it does not claim is closed, and no program inherits one.
func TestHandover(t *testing.T) {
	dir, lc := t.TempDir(), net.ListenConfig{KeepAlive: -1}
	at := freePort()
	tcp, udp := must(ListenTCP(lc, "tcp4", at)), must(ListenUDP(at, false))
	gone := freePort()
	unclaimed := must(ListenTCP(lc, "tcp4", gone))
	stop := must(Serve(dir))
	sockets := must(Fetch(t.Context(), dir))
	if _, err := tcp.Accept(); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("the old node accepts: %v", err)
	}
	stop()
	_ = errors.Join(tcp.Close(), udp.Close(), unclaimed.Close())

	defer must(net.Dial("tcp", at.String())).Close()
	client := must(net.Dial("udp", at.String()))
	defer client.Close()
	must(client.Write([]byte("early")))

	stop = must(sockets.Offer(dir))
	release := must(Inherit(t.Context(), dir))
	stop()
	sockets.Close()
	for a, f := range own.inherited {
		_ = control(f, func(fd int) {
			if must(unix.FcntlInt(uintptr(fd), unix.F_GETFD, 0))&unix.FD_CLOEXEC == 0 {
				t.Errorf("tasks would inherit %v", a)
			}
		})
	}
	tcp, udp = must(ListenTCP(lc, "tcp4", at)), must(ListenUDP(at, false))
	defer tcp.Close()
	defer udp.Close()
	_ = tcp.SetDeadline(time.Now().Add(time.Minute))
	conn := must(tcp.AcceptTCP())
	defer conn.Close()
	sizes := make(chan int, 1)
	if err := udp.Poll(func(_ *datagram.Batch, _ datagram.Route, r datagram.Run) { sizes <- len(r.Data) }); err != nil {
		t.Fatal(err)
	}
	if n := <-sizes; n != len("early") {
		t.Errorf("a datagram of %d bytes", n)
	}
	release()
	if _, err := net.Dial("tcp", gone.String()); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("the port that nobody has claimed: %v", err)
	}
}

// TestNodeGoesOnIfNotReplaced: the node accepts again when `upgrade` ends without having killed it.
func TestNodeGoesOnIfNotReplaced(t *testing.T) {
	dir, at := t.TempDir(), freePort()
	if s, err := Fetch(t.Context(), dir); err != nil || len(s.files) > 0 {
		t.Fatalf("from a version that hands nothing over: %v, %v", s.files, err)
	}
	tcp := must(ListenTCP(net.ListenConfig{}, "tcp4", at))
	defer tcp.Close()
	defer must(Serve(dir))()
	must(Fetch(t.Context(), dir)).Close()
	defer must(net.Dial("tcp", at.String())).Close()
	for end := time.Now().Add(maxPause / 2); ; time.Sleep(time.Millisecond) {
		conn, err := tcp.Accept()
		if err == nil {
			_ = conn.Close()
			return
		}
		if time.Now().After(end) {
			t.Fatal(err)
		}
	}
}
