package workload

import (
	"net"
	"os"
	"slices"
	"strconv"
	"testing"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/tcp/serving"
)

// A task that gets its first rule keeps its own flows, also those of UDP in which the other end speaks next.
func TestConnectionsOf(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	var want []firewall.Flow
	for name, protocol := range map[string]uint8{"tcp": encap.ProtocolTCP, "udp": encap.ProtocolUDP} {
		c, err := net.Dial(name, l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		own := firewall.Flow{Protocol: protocol, Local: serving.AddrPort(c.LocalAddr()), Remote: serving.AddrPort(c.RemoteAddr())}
		want = append(want, own)
		if name == "tcp" {
			want = append(want, firewall.Flow{Protocol: protocol, Local: own.Remote, Remote: own.Local, Inbound: true})
		}
	}
	want = append(want, acceptedByClosedListener(t))
	for range 10 { // the kernel's list may skip a socket while others come and go
		flows, err := connectionsOf(os.Getpid(), func(uint64) bool { return true })
		if err != nil {
			t.Fatal(err)
		}
		want = slices.DeleteFunc(want, func(f firewall.Flow) bool { return slices.Contains(flows, f) })
	}
	if len(want) > 0 {
		t.Errorf("missing flows: %v", want)
	}
}

// acceptedByClosedListener returns a connection whose server has stopped listening, as "nc -l" does.
func acceptedByClosedListener(t *testing.T) firewall.Flow {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:19000")
	for port := 19001; err != nil && port < 20000; port++ {
		l, err = net.Listen("tcp", "127.0.0.1:"+strconv.Itoa(port))
	}
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	client, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	c, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return firewall.Flow{Protocol: encap.ProtocolTCP, Local: serving.AddrPort(c.LocalAddr()), Remote: serving.AddrPort(c.RemoteAddr()), OpenerUnknown: true}
}
