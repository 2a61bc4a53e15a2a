package netstack

import (
	"log/slog"
	"net/netip"
	"os"
	"runtime"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// withoutLowPorts makes this test's thread an ordinary user's, who may not bind ports below
// 1024. allow takes that back; it is nil for an ordinary user.
func withoutLowPorts(t *testing.T) (allow func()) {
	t.Helper()
	if start, err := os.ReadFile("/proc/sys/net/ipv4/ip_unprivileged_port_start"); err != nil || strings.TrimSpace(string(start)) != "1024" {
		t.Skipf("here ports of ordinary users begin at %s", start)
	}
	if os.Geteuid() != 0 {
		return nil
	}
	runtime.LockOSThread()
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var had [2]unix.CapUserData
	if err := unix.Capget(&header, &had[0]); err != nil {
		t.Fatal(err)
	}
	less := had
	less[0].Effective &^= 1 << unix.CAP_NET_BIND_SERVICE
	if err := unix.Capset(&header, &less[0]); err != nil {
		t.Fatal(err)
	}
	allow = func() {
		if err := unix.Capset(&header, &had[0]); err != nil {
			t.Fatal(err)
		}
	}
	t.Cleanup(func() {
		allow()
		runtime.UnlockOSThread()
	})
	return allow
}

// numbers returns where the ports are open, by their published numbers.
func numbers(i *Ingress) map[uint16]uint16 {
	open := make(map[uint16]uint16)
	for _, p := range i.Ports() {
		open[p.Port.Published] = p.Number
	}
	return open
}

// TestFallbackPorts: a port that the node may not bind is served at another one, which gives way
// to services that ask for it.
func TestFallbackPorts(t *testing.T) {
	allow := withoutLowPorts(t)
	const low = 907 // of no service that is known
	fallbackPorts := directory.StandIns(low)
	all := new(HostPorts)
	i := NewIngress(IngressConfig{Addrs: []netip.Addr{loopback}, Node: "n1", Log: slog.New(slog.DiscardHandler), HostPorts: all})
	defer i.shutdown()
	expect := func(when string, want uint16) {
		t.Helper()
		if got := numbers(i)[low]; got != want {
			t.Errorf("%s port %d is open at %d, want %d", when, low, got, want)
		}
	}
	port := func(published uint16) []directory.Port {
		return []directory.Port{{Protocol: directory.TCP, Target: 80, Published: published}}
	}
	release, err := i.Reserve(port(low))
	if err != nil {
		t.Fatal(err)
	}
	defer release()
	expect("at first", fallbackPorts[0])

	other, err := i.Reserve(port(fallbackPorts[0]))
	if err != nil {
		t.Fatalf("a service asks for the fallback port's port: %v", err)
	}
	i.retry() // as Run does now
	expect("beside a service with the first fallback port's port", fallbackPorts[1])
	forward, err := NewPortForward(PortForwardConfig{Addrs: []netip.Addr{loopback}, Port: port(fallbackPorts[1])[0], HostPorts: all})
	if err != nil {
		t.Fatalf("a task asks for the fallback port's port: %v", err)
	}
	i.retry()
	expect("beside a task with the second one's", fallbackPorts[2])
	other()
	i.retry()
	expect("once the first is free again", fallbackPorts[0])
	forward.shutdown()

	if allow == nil {
		return
	}
	allow()
	i.retry()
	expect("once the node may bind it", low)
	if _, err := i.Reserve(port(fallbackPorts[0])); err != nil {
		t.Errorf("the fallback port keeps its port: %v", err)
	}
	if len(all.fallbackPorts) != 0 || !slices.Equal(i.Ports()[0].Addrs, []netip.Addr{loopback}) {
		t.Errorf("fallback ports %v, ports %+v", all.fallbackPorts, i.Ports())
	}
}

// TestReleaseAfterShutdown: a reservation may outlive its ingress, which ends when the node
// gets another address on the network. Its release must not free the next ingress's port.
func TestReleaseAfterShutdown(t *testing.T) {
	all := new(HostPorts)
	ports := []directory.Port{{Protocol: directory.TCP, Target: 80, Published: freePort(t)}}
	cfg := IngressConfig{Addrs: []netip.Addr{loopback}, Node: "n1", Log: slog.New(slog.DiscardHandler), HostPorts: all}
	first := NewIngress(cfg)
	release, err := first.Reserve(ports)
	if err != nil {
		t.Fatal(err)
	}
	first.shutdown()
	second := NewIngress(cfg)
	defer second.shutdown()
	if _, err := second.Reserve(ports); err != nil {
		t.Fatal(err)
	}
	release()
	if n := all.wanted[keyOf(ports[0])]; n != 1 {
		t.Errorf("the port is wanted %d times, want 1", n)
	}
}
