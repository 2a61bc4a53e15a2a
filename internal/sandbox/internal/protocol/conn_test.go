package protocol

import (
	"errors"
	"net/netip"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model"
)

func TestMessageLimits(t *testing.T) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	a, err := InheritedConn(fds[0], "a")
	if err != nil {
		t.Fatal(err)
	}
	defer a.Close()
	b, err := InheritedConn(fds[1], "b")
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()

	if err := a.Send(strings.Repeat("x", maxMessage)); !errors.Is(err, ErrMessageSize) {
		t.Errorf("send of too much: %v", err)
	}
	if _, err := a.Write(make([]byte, maxMessage+1)); err != nil {
		t.Fatal(err)
	}
	if _, _, err := b.Receive(); !errors.Is(err, ErrMessageSize) {
		t.Errorf("receive of too much: %v", err)
	}
	before := len(openDescriptors(t))
	if err := a.Send("x", pipeFD(t)); err != nil {
		t.Fatal(err)
	}
	var s string
	if err := b.ReceiveInto(&s); !errors.Is(err, errNoFiles) {
		t.Errorf("unexpected descriptor: %v", err)
	}
	if after := len(openDescriptors(t)); after != before+2 { // the pipe
		t.Errorf("%d descriptors, were %d", after, before)
	}
	// The largest possible sandbox fits into a message.
	m := AttachMessage{Version: Version, ID: strings.Repeat("f", IDLen), Token: strings.Repeat("x", MaxToken)}
	for range maxDevices {
		in := testInterface(strings.Repeat("e", maxDeviceName), "100.100.100.100/24", "2001:db8:1111:2222:3333:4444:5555:6666/128")
		in.NetworkID, in.EndpointID, in.NetworkName = strings.Repeat("n", 25), strings.Repeat("e", 64), strings.Repeat("n", 64)
		m.Interfaces = append(m.Interfaces, in)
	}
	if err := a.Send(m); err != nil {
		t.Errorf("%d interfaces: %v", maxDevices, err)
	}
}

func openDescriptors(t *testing.T) (out []string) {
	t.Helper()
	entries, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range entries {
		link, err := os.Readlink("/proc/self/fd/" + e.Name())
		if errors.Is(err, os.ErrNotExist) {
			continue // of the ReadDir
		}
		out = append(out, e.Name()+" "+link)
	}
	return out
}

// pipeFD returns a descriptor that does not belong to a TUN device.
func pipeFD(t *testing.T) int {
	t.Helper()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { r.Close(); w.Close() })
	return int(r.Fd())
}

func testInterface(name string, addrs ...string) model.Interface {
	in := model.Interface{Name: name, NetworkName: "net-" + name, MTU: 1450, Queues: 1}
	for _, a := range addrs {
		in.Addrs = append(in.Addrs, netip.MustParsePrefix(a))
	}
	if len(addrs) > 0 {
		in.MAC = encap.EndpointMAC(in.Addrs[0].Addr())
	}
	return in
}
