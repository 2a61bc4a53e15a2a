package netstack

import (
	"io"
	"net"
	"net/netip"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// BenchmarkUDPToVIP measures datagrams of 64 bytes in an open flow to a proxied
// VIP.
func BenchmarkUDPToVIP(b *testing.B) {
	sent := 0
	bal, err := NewBalancer(BalancerConfig{Name: "net", Addr: lbAddr, MTU: 1450, Send: func(f [][]byte) { sent += len(f) }})
	if err != nil {
		b.Fatal(err)
	}
	defer run(b, bal.Run)()
	backend := netip.MustParseAddr("10.10.0.11")
	snap := &directory.Snapshot{Version: 1, ID: "net-id", Name: "net", MTU: 1450, Endpoints: directory.MapOf(map[netip.Addr]*directory.Endpoint{
		backend: {ID: "ep", Name: "web.1", Addr: backend, ServiceID: "id-web", ServiceName: "web", VIP: vipA},
	})}
	snap.Services, snap.VIPs = directory.Services(snap.Endpoints)
	bal.Update(snap)
	frame := datagramFrame(netip.MustParseAddrPort("10.10.0.20:4000"), netip.AddrPortFrom(vipA, 53), "complete", make([]byte, 64))
	bal.Deliver(frame, 1)
	sent = 0
	b.ReportAllocs()
	for b.Loop() {
		bal.Deliver(frame, 1)
	}
	if sent != b.N {
		b.Errorf("%d of %d datagrams were sent", sent, b.N)
	}
}

// reportCPU reports the CPU time of the process for each operation, which
// other load on the machine affects less than the elapsed time.
func reportCPU(b *testing.B) func() {
	used := func() time.Duration {
		var u unix.Rusage
		_ = unix.Getrusage(unix.RUSAGE_SELF, &u)
		return time.Duration(u.Utime.Nano() + u.Stime.Nano())
	}
	before := used()
	return func() { b.ReportMetric(float64((used()-before).Microseconds())/float64(b.N), "cpu-µs/op") }
}

// BenchmarkVIPConnections measures connections to a proxied VIP with one answer
// each. Client and backend are gVisor stacks too.
func BenchmarkVIPConnections(b *testing.B) {
	l := newLAN(b)
	h := l.addBackend("10.10.0.11")
	serveTCP(b, h, 80, nameOf(h))
	client := l.addHost("10.10.0.20")
	l.publish()
	defer reportCPU(b)()
	for b.Loop() {
		ask(b, client, 80)
	}
}

// BenchmarkEgressConnections measures connections from a sandbox to a server on the
// host.
func BenchmarkEgressConnections(b *testing.B) {
	o := newOutlet(b, EgressConfig{HostLoopback: true})
	at := serve(b, func(c *net.TCPConn) {
		_, _ = c.Write([]byte("x"))
		_ = c.Close()
	})
	defer reportCPU(b)()
	for b.Loop() {
		c, err := o.dial(at)
		if err != nil {
			b.Fatal(err)
		}
		if _, err := io.ReadAll(c); err != nil {
			b.Fatal(err)
		}
		_ = c.Close()
	}
}

// BenchmarkPublishedConnections measures connections to a published port.
func BenchmarkPublishedConnections(b *testing.B) {
	l := newLAN(b)
	h := l.addBackend("10.10.0.11")
	serveTCP(b, h, 80, nameOf(h))
	i, _ := newIngress(b, l)
	port := freePort(b)
	l.publishAt(port)
	i.Update(l.publish())
	defer reportCPU(b)()
	for b.Loop() {
		if _, err := askHost(b, port); err != nil {
			b.Fatal(err)
		}
	}
}
