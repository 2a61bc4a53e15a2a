package netstack

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
)

func viaGateway(client string, dial TaskDialer) outsider {
	return outsider{addr: netip.MustParseAddrPort(client), dialer: func(string) TaskDialer { return dial }}
}

func TestLocalTaskIsDialedThroughItsGateway(t *testing.T) {
	l, o := newLAN(t), newOutlet(t, EgressConfig{})
	h := l.addBackend("10.10.0.11")
	l.eps[h.addr].Balance = directory.BalanceLocal
	l.publish()
	seen := func(c net.Conn) { fmt.Fprint(c, c.RemoteAddr().(*net.TCPAddr).IP) }
	serveTCP(t, h, 80, seen)
	dial := func(port directory.Port) net.Conn {
		return must(l.b.dialPublished(t.Context(), "id-web", port, viaGateway("198.51.100.9:4711",
			func(ctx context.Context, p directory.Protocol, port uint16, client netip.AddrPort) (net.Conn, error) {
				return o.DialFrom(ctx, p.String(), client, o.sandbox.at(port))
			})))
	}
	prints(t, "a server on the overlay alone sees", "10.10.0.2", string(must(io.ReadAll(dial(webTCP)))))
	serveTCP(t, o.sandbox, 80, seen)
	for range 2 { // the second finds the client's port in use
		prints(t, "a server on all addresses sees", "198.51.100.9", string(must(io.ReadAll(dial(webTCP)))))
	}
	prints(t, "source of datagrams", "198.51.100.9:4711", dial(webUDP).LocalAddr())
	o.local.open = kernelSockets(echoServer(t), nil)
	prints(t, "through the kernel", "hello", request(t, dial(webTCP), "hello"))
	prints(t, "active and failed", "5 0", l.b.Stats().Active, backendStats(t, l, h).Failures)
}

// A backend that refuses an IPv6 client is asked again with a stand-in.
func TestPacketsNameClientOfPublishedPort(t *testing.T) {
	var clients sync.Map
	l, servers := newLocalLAN(t, func(c *BalancerConfig) {
		forward := c.Send
		c.Send = func(frames [][]byte) {
			for _, f := range frames {
				if packet := f[pkt.MetaLen:]; clientaddr.HasOption(packet) {
					client, _ := clientaddr.ParseOption(packet)
					clients.Store(client, true)
					clear(packet[encap.IPv4HeaderLen:encap.IPv4(packet).HeaderLen()]) // the backend's node removes the option
					encap.IPv4(packet).UpdateChecksum()
				}
			}
			forward(frames)
		}
	})
	h := l.addBackend("10.10.0.11")
	servers.serve(h, 80, echoAndClose) // a socket of the kernel could not name the client
	l.eps[h.addr].ClientAddress = directory.ClientAddressKeep
	l.publish()
	four, six := netip.MustParseAddrPort("198.51.100.9:1"), netip.MustParseAddrPort("[2001:db8::9]:2")
	wantError(t, second(l.b.dialPublished(t.Context(), "id-web", webTCP, outsider{addr: six})), "refused")
	sayHello(t, must(l.b.dialPublished(t.Context(), "id-web", webUDP, outsider{addr: four})))
	for _, client := range []netip.AddrPort{four, six, netip.AddrPortFrom(clientaddr.StandIn(six.Addr()), 2)} {
		awaitText(t, client.String()+" is named", "true", func() any { _, ok := clients.Load(client); return ok })
	}
	prints(t, "handshakes in the table", "0", len(l.b.clients.byPort))
}

// The handshakes of a client that has given up go on, and their connections are closed.
func TestAbandonedDialThroughGateway(t *testing.T) {
	l := newLAN(t, func(c *BalancerConfig) { c.dialTimeout = time.Hour })
	h := l.addBackend("10.10.0.11")
	l.eps[h.addr].Balance = directory.BalanceLocal
	l.publish()
	for failures, later := range []time.Duration{0, 2 * time.Hour} {
		near, far := net.Pipe()
		answer := make(chan struct{})
		_, err := l.b.dialPublished(noWait, "id-web", webTCP, viaGateway("198.51.100.9:1",
			func(ctx context.Context, _ directory.Protocol, _ uint16, _ netip.AddrPort) (net.Conn, error) {
				select {
				case <-answer:
				case <-ctx.Done():
				}
				return near, nil
			}))
		wantError(t, err, "canceled")
		if later == 0 {
			close(answer)
		}
		awaitText(t, "closed", "true", func() any { l.b.background.reap(time.Now().Add(later)); return far.SetDeadline(time.Time{}) != nil })
		prints(t, "failures", fmt.Sprint(failures, 0), backendStats(t, l, h).Failures, l.b.Stats().NoBackend)
	}
}

// A race takes one result at a time, and keeps the other handshake.
func TestTwoHandshakesEndAtOnce(t *testing.T) {
	done := make(chan struct{})
	close(done)
	for err, want := range map[error]string{nil: "true false 1 0", syscall.ECONNREFUSED: "false true 1 1"} {
		r := new(Balancer).newRace(nil)
		for range 2 {
			r.Tries = append(r.Tries, &try{backend: new(backend), own: &ownDial{cancel: func() {}, done: done, err: err}})
		}
		won, _ := r.Reap(time.Now())
		prints(t, "won, picked, left and woken", want, won != nil, r.picked != nil, len(r.Tries), len(r.Wake))
	}
}

func TestRaceGoesOnAfterImmediateRefusal(t *testing.T) {
	l := newLAN(t)
	h := l.addBackend("10.10.0.11")
	serveTCP(t, h, 80, echo)
	r, refused := l.b.newRace(nil), &ownDial{cancel: func() {}, done: make(chan struct{}), err: syscall.ECONNREFUSED}
	close(refused.done)
	r.Tries = []*try{{backend: new(backend), own: refused, to: h.at(80), deadline: time.Now().Add(testTimeout)}}
	won := must(r.run(t.Context()))
	defer won.abort()
	prints(t, "answer through the stack", "hello", request(t, newStreamConn(nil, won.ep, &won.queue, nil), "hello"))
}
