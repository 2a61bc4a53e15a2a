package netstack

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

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

// wantNoPorts checks the tables after all ports have ended.
func wantNoPorts(t testing.TB, all *HostPorts) {
	t.Helper()
	all.served.mu.Lock()
	defer all.served.mu.Unlock()
	prints(t, "sockets and tables of ports", "0 map[] map[] map[] 0", all.sockets.Load(), all.wanted, all.fallbackPorts, all.served.byTarget, len(all.served.byRules))
	for key := range all.listening.Range {
		t.Errorf("%v is still listed", key)
	}
}

func echoForward(t *testing.T, port directory.Port, all *HostPorts) PortForwardConfig {
	server := local(t)
	return PortForwardConfig{
		Addrs: []netip.Addr{loopback}, Port: port, HostPorts: all, Log: slog.New(slog.DiscardHandler),
		Dial: func(_ context.Context, network string) (net.Conn, error) { return net.Dial(network, server.String()) },
	}
}

func dialPort(t *testing.T, network string, port uint16) net.Conn {
	c := must(net.Dial(network, netJoin("127.0.0.1", port)))
	t.Cleanup(func() { c.Close() })
	c.SetDeadline(time.Now().Add(testTimeout))
	return c
}

func published(numbers ...uint16) (ports []directory.Port) {
	for _, n := range numbers {
		ports = append(ports, directory.Port{Protocol: directory.TCP, Published: n})
	}
	return ports
}

func TestForwardLeavesFallbackPort(t *testing.T) {
	withoutLowPorts(t) // other threads may bind them
	const low = 908
	all, fallback := new(HostPorts), directory.StandIns(low)
	cfg := echoForward(t, published(low)[0], all)
	release := all.Reserve(published(fallback...))
	wantError(t, second(NewPortForward(cfg)), "the alternative ports are in use")
	release()

	f := must(NewPortForward(cfg))
	f.improve()
	prints(t, "at first", fmt.Sprint(fallback[0], true), f.Number(), all.Serves(directory.TCP, fallback[0], cfg.Addrs))
	release = all.Reserve(published(fallback...))
	f.improve()
	prints(t, "served and woken when displaced", "false 1", all.Serves(directory.TCP, fallback[0], cfg.Addrs), len(f.woke))
	release()
	f.running = true // but its goroutine is late
	c := dialPort(t, "tcp", f.Number())
	request(t, c, "before")

	stop := f.Start()
	awaitText(t, "number", "908", func() any { return f.Number() })
	f.improve()
	prints(t, "both connections", "old new", request(t, c, "old"), request(t, dialPort(t, "tcp", low), "new"))
	stop()
	wantError(t, readError(c), "reset")
	wantNoPorts(t, all)
}

func TestIngressLogsFallbackPorts(t *testing.T) {
	allow := withoutLowPorts(t)
	var logged strings.Builder
	i := NewIngress(IngressConfig{Addrs: []netip.Addr{loopback}, Log: slog.New(slog.NewTextHandler(&logged, nil))})
	defer i.shutdown()
	retry := func(want string) {
		t.Helper()
		i.retry()
		prints(t, "entries with "+want, "1", strings.Count(logged.String(), want))
		logged.Reset()
	}
	must(i.Reserve(published(909)))
	retry("opened another one instead")
	release := i.cfg.HostPorts.Reserve(published(directory.StandIns(909)...))
	prints(t, "woken", "1", len(i.woke))
	retry("not open any more")
	release()
	retry(`is open now"`)
	allow()
	retry("replaces its fallback port")
}

func TestForwardChoosesPort(t *testing.T) {
	all := new(HostPorts)
	defer wantNoPorts(t, all)
	for i, p := range []directory.Protocol{directory.TCP, directory.UDP, directory.UDP} {
		cfg := echoForward(t, directory.Port{Protocol: p}, all)
		cfg.MachineOnly = i == 2
		f := must(NewPortForward(cfg))
		defer f.Start()()
		prints(t, "answer", "hello [127.0.0.1]", request(t, dialPort(t, p.String(), f.Port().Published), "hello"), f.Addrs())
		prints(t, "served to tasks", fmt.Sprint(!cfg.MachineOnly), all.Serves(p, f.Number(), cfg.Addrs))
	}
}

func TestForwardFails(t *testing.T) {
	all := &HostPorts{maxSockets: 1}
	for want, cfg := range map[string]PortForwardConfig{
		"0/tcp: no address to listen on":   {},
		"80/tcp: no address to listen on":  {Port: published(80)[0]},
		"no longer has the node's address": {Addrs: []netip.Addr{netip.MustParseAddr("192.0.2.1")}},
		"too many published ports":         {Addrs: []netip.Addr{netip.IPv6Loopback()}, AllAddrs: true},
	} {
		cfg.HostPorts = all
		wantError(t, second(NewPortForward(cfg)), want)
		wantNoPorts(t, all)
	}
}

func TestUDPPortInUseForIPv4Only(t *testing.T) {
	cfg := echoForward(t, directory.Port{Protocol: directory.UDP, Published: freePort(t)}, nil)
	defer must(net.ListenPacket("udp4", netJoin("127.0.0.2", cfg.Port.Published))).Close()
	cfg.AllAddrs = true
	f := must(NewPortForward(cfg))
	defer f.Start()()
	prints(t, "addresses", "[:: 127.0.0.1]", f.Addrs())
}

func TestPortsAreRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 3*portRetryInterval) // three ticks, whatever their phase
		defer cancel()
		tries := 0
		retryPorts(ctx, nil, func() { tries++ })
		prints(t, "tries", "3", tries)
	})
}

func TestFallbackPortDisplacesNoSocket(t *testing.T) {
	withoutLowPorts(t)
	fallback := directory.StandIns(910)
	defer must(net.ListenPacket("udp", netJoin("127.0.0.1", fallback[0]))).Close()
	cfg := echoForward(t, directory.Port{Protocol: directory.UDP, Published: 910}, nil)
	cfg.ReleaseUDPPort = func(port uint16) bool { t.Errorf("port %d is taken from the node", port); return false }
	f := must(NewPortForward(cfg))
	defer f.shutdown()
	prints(t, "number", fmt.Sprint(fallback[1]), f.Number())
}

// Addrs returns the addresses on which the port listens.
func (f *PortForward) Addrs() []netip.Addr {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.open.at)
}
