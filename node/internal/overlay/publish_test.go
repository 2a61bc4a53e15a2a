package overlay

import (
	"context"
	"io"
	"net"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/guest/guesttest"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
)

func TestPublishAddrs(t *testing.T) {
	n := newNode(t, "a")
	equal(t, "everywhere with chosen addresses", n.o.PublishesEverywhere(), false)
	n.o.cfg.PublishAddrs = nil
	for listen, want := range map[string]string{
		"127.0.0.1:1": "[127.0.0.1 ::1] false", "192.0.2.1:1": "[192.0.2.1 127.0.0.1 ::1] true", "0.0.0.0:1": "[0.0.0.0] true",
	} {
		n.o.cfg.ListenAddr = addrPort(listen)
		addrs, all := n.o.publishAddrs()
		prints(t, listen, want, addrs, all)
	}
}

func TestPublishedPorts(t *testing.T) {
	n := newNode(t, "a").start()
	ports := []directory.Port{{Published: 8080, Target: 80}, {Published: 8081, Target: 80}, {Published: 8082, Target: 80}}
	for _, p := range ports[1:] {
		serve(t, netip.AddrPortFrom(n.addr, p.Published), guesttest.ServeEcho)
	}
	check(t, n.CheckPorts(ports)) // unknown so far
	synctest.Test(t, func(t *testing.T) {
		wantError(t, errorOf(n.ReservePorts(t.Context(), ports)), "no address on the ingress network")
	})
	n.balance(2, ingressNet)
	wantError(t, n.CheckPorts(ports), "cannot publish port 8081")
	check(t, n.CheckPorts(ports[:1]))
	equal(t, "ports after a check", n.status().Published, nil)
	release := must(n.ReservePorts(t.Context(), ports[:1]))
	equal(t, "reserved ports", n.status().Published, []types.PublishedPort{{Port: 8080, Protocol: "tcp", Addrs: []netip.Addr{n.addr}}})
	release()

	n.web(ingressNet, 11, ports...)
	c := echo(t, fromMachine, n.PublishAddr(), 8080)
	wantWarnings(t, n.status().Warnings, `Port 8081/tcp of service web is not open on this node: .*another program.*\. 1 more of its ports`)
	n.balance(3, ingressNet)
	wantReset(t, c)
	equal(t, "ports of a new balancer", len(n.status().Published), 3)
}

func TestIsolatedNodePublishesNothing(t *testing.T) {
	n := newNode(t, "a")
	n.o.cfg.Test.Isolated = true
	defer must(n.start().balance(2, ingressNet).ReservePorts(t.Context(), []directory.Port{{Published: 8080}}))()
	prints(t, "ports and the bridge's size", "[] 20", n.status().Published, n.bridge.subnet.Bits())
}

func TestForwardToTask(t *testing.T) {
	n := newNode(t, "a").withFlowLog().start()
	task := netip.AddrPortFrom(n.web(plainNet, 11).Addr(), 80)
	dial := func(ctx context.Context, network string, client netip.AddrPort) (net.Conn, error) {
		return n.DialTask(ctx, network, client, plainNet.ID, task)
	}
	equal(t, "without a balancer", errorOf(dial(t.Context(), "tcp", netip.AddrPort{})), ErrNotConnected)
	n.balance(2, plainNet)
	for at, want := range map[netip.Addr]netip.Addr{{}: n.addr, netip.IPv4Unspecified(): n.addr, loopback: loopback} {
		f := must(n.forward("", directory.Port{Target: 80}, at, dial))
		equal(t, "address", f.OnlyAt, want)
		c := echo(t, fromMachine, want, f.Number())
		wantError(t, errorOf(n.forward("", f.Port(), at, dial)), "cannot publish port")
		check(t, f.Close())
		wantReset(t, c)
	}
	n.awaitFlow("127.0.0.1", "a", flowlog.OK)
}

func TestTaskDialers(t *testing.T) {
	m := &Membership{networks: new(networks)}
	m.SetTaskDialer("e", func(context.Context, directory.Protocol, uint16, netip.AddrPort) (net.Conn, error) {
		return nil, io.EOF
	})
	prints(t, "dialers", "true false", m.taskDialer("e") != nil, m.taskDialer("other") != nil)
	m.SetTaskDialer("e", nil)
	equal(t, "dialer of a task that has ended", m.taskDialer("e"), nil)
}

func TestServeOnIngressFollowsBalancer(t *testing.T) {
	n := newNode(t, "a").start()
	client := n.client(ingressNet, 10)
	b, _ := n.IngressAddr("a")
	equal(t, "balancer without an address", b, nil)
	ctx, cancel := context.WithCancel(t.Context())
	var serving sync.WaitGroup
	defer serving.Wait()
	defer cancel()
	serving.Go(func() {
		n.ServeOnIngress(ctx, 99, func(l net.Listener) error { return acceptAll(l, guesttest.ServeEcho) })
	})
	for _, host := range []byte{2, 3} {
		n.balance(host, ingressNet)
		echo(t, client.DialContext, on(ingressNet, host), 99)
	}
	b, _ = n.IngressAddr("unknown")
	equal(t, "balancer for an unknown node", b, nil)
	b, _ = n.IngressBalancer()
	wantError(t, serveOn(ctx, b, 99, nil), "in use")
	for range 2 { // a server that fails frees its port
		equal(t, "error", serveOn(ctx, b, 98, func(net.Listener) error { return io.EOF }), io.EOF)
	}
}

// forward serves a port of a task. serviceID may be empty.
func (n *testNode) forward(serviceID string, p directory.Port, at netip.Addr, dial DialFunc) (*Forward, error) {
	task := &flowlog.Owner{Identity: func() flowlog.Identity { return flowlog.NodeIdentity(n.hostname) }}
	return n.ForwardToBackend(task, func() clientaddr.Backend { return clientaddr.Backend{ServiceID: serviceID} }, p, at, dial)
}
