//go:build linux || darwin

package sendq

import (
	"crypto/tls"
	"io"
	"net"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func TestKernelKeepsLittleUnsent(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	conn, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	LimitUnsent(tls.Client(conn, nil))
	raw, err := conn.(*net.TCPConn).SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	var got int
	_ = raw.Control(func(fd uintptr) { got, err = unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT) })
	if got != maxUnsent {
		t.Errorf("TCP_NOTSENT_LOWAT is %d, %v", got, err)
	}
}

// Only macOS needs waitWritable, but Linux's poll applies the limit too.
func TestWaitEndsWhenThePeerReads(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	conn, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	peer, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer peer.Close()
	LimitUnsent(conn)
	// The peer does not read, so a wait soon lasts until its deadline.
	for waited := false; !waited; {
		deadline := time.Now().Add(50 * time.Millisecond)
		_ = conn.SetWriteDeadline(deadline)
		if _, err := conn.Write(make([]byte, maxUnsent)); err != nil {
			break // a slow machine has missed the deadline
		}
		waitWritable(conn)
		waited = !time.Now().Before(deadline)
	}
	_ = conn.SetWriteDeadline(time.Time{})
	go func() { _, _ = io.Copy(io.Discard, peer) }()
	waitWritable(conn)
}
