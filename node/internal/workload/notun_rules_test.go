package workload

import (
	"errors"
	"net"
	"os"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/tcp/serving"
)

func TestBindToLoopback(t *testing.T) {
	tcp, errTCP := net.ListenTCP("tcp", nil)
	udp, errUDP := net.ListenUDP("udp", nil)
	other, err := net.ListenTCP("tcp", nil)
	if err = errors.Join(errTCP, errUDP, err); err != nil {
		t.Fatal(err)
	}
	defer tcp.Close()
	defer udp.Close()
	defer other.Close()
	ports := localPorts{{Local: serving.AddrPort(tcp.Addr()).Port()}, {Local: serving.AddrPort(udp.LocalAddr()).Port()}}
	for range 2 { // as after a restart of the node
		_, err := bindToLoopback(ports, func() []int { return []int{os.Getpid()} }, nil)
		if errors.Is(err, unix.ENOSYS) {
			t.Skip(err)
		} else if err != nil {
			t.Fatal(err)
		}
	}
	for socket, want := range map[syscall.Conn]string{tcp: "lo", udp: "lo", other: ""} {
		raw, _ := socket.SyscallConn()
		raw.Control(func(fd uintptr) {
			if got, err := unix.GetsockoptString(int(fd), unix.SOL_SOCKET, unix.SO_BINDTODEVICE); got != want {
				t.Errorf("a %T is bound to %q, want %q: %v", socket, got, want, err)
			}
		})
	}
}
