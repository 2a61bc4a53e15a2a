package lab_test

import (
	"net"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/lab"
)

// Both ends of a connection get each algorithm of the kernel, also those that programs may not choose.
func TestSetCongestion(t *testing.T) {
	l := lab.New(t)
	a, b := l.Host("a"), l.Host("b")
	l.Veth(1500,
		lab.End{Host: a, Name: "eth0", Addrs: []string{"192.0.2.1/24", "2001:db8::1/64"}},
		lab.End{Host: b, Name: "eth0", Addrs: []string{"192.0.2.2/24", "2001:db8::2/64"}})
	available, err := os.ReadFile("/proc/sys/net/ipv4/tcp_available_congestion_control")
	if err != nil {
		available = []byte("reno") // older kernels list them only in the machine's namespace
	}
	for name := range strings.FieldsSeq(string(available)) {
		if name == "dctcp" {
			continue // falls back to Reno unless both ends use ECN
		}
		for _, h := range []*lab.Host{a, b} {
			if err := h.SetCongestion(name); err != nil {
				t.Fatal(err)
			}
		}
		for addr, client := range map[string]*lab.Host{"192.0.2.2:0": a, "[2001:db8::2]:0": a, "127.0.0.1:0": b} {
			for _, conn := range connectTCP(t, client, b, addr) {
				if got := congestionOf(t, conn); got != name {
					t.Errorf("%v to %v uses %s, want %s", conn.LocalAddr(), conn.RemoteAddr(), got, name)
				}
				conn.Close()
			}
		}
	}
	if err := a.SetCongestion("nonesuch"); err == nil {
		t.Error("an unknown algorithm was accepted")
	}
}

// connectTCP returns both ends of a connection.
func connectTCP(t *testing.T, client, server *lab.Host, addr string) (ends [2]net.Conn) {
	t.Helper()
	var ln net.Listener
	err := server.Do(func() (err error) { ln, err = net.Listen("tcp", addr); return err })
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	if err = client.Do(func() (err error) { ends[0], err = net.Dial("tcp", ln.Addr().String()); return err }); err == nil {
		ends[1], err = ln.Accept()
	}
	if err != nil {
		t.Fatal(err)
	}
	return ends
}

func congestionOf(t *testing.T, conn net.Conn) (name string) {
	t.Helper()
	raw, err := conn.(*net.TCPConn).SyscallConn()
	if err == nil {
		_ = raw.Control(func(fd uintptr) { name, err = unix.GetsockoptString(int(fd), unix.IPPROTO_TCP, unix.TCP_CONGESTION) })
	}
	if err != nil {
		t.Fatal(err)
	}
	return name
}
