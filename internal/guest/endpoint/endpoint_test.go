package endpoint_test

import (
	"context"
	"errors"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/guest/endpoint"
	"github.com/ovnd/ovnd/internal/host/neterr"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

func expect(t *testing.T, what string, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Errorf("%s: error %v, want %v", what, err, want)
	}
}

func expectServer(t *testing.T, e *endpoint.Endpoint, network, address, want string) {
	t.Helper()
	if got, err := askOnce(e.DialContext(t.Context(), network, address)); got != want {
		t.Errorf("%s %s: answer of %q (%v), want %q", network, address, got, err, want)
	}
}

func TestDialErrors(t *testing.T) {
	t.Parallel()
	w := newWorld(t, "net")
	w.service("net", "web", true).start()
	idle := w.service("net", "idle", true)
	s := w.stacks()
	e := endpointOf(s)
	for address, want := range map[string]error{
		"nowhere:80": neterr.ErrNoName, "idle:80": neterr.ErrUnavailable, idle.vip.String() + ":80": neterr.ErrUnavailable,
		"192.0.2.1:80": neterr.ErrOutside, "web:81": syscall.ECONNREFUSED,
	} {
		_, err := e.DialContext(t.Context(), "tcp", address)
		expect(t, address, err, want)
		if op, ok := errors.AsType[*net.OpError](err); !ok || op.Addr.String() != address {
			t.Errorf("%s: error %v, want a *net.OpError with that address", address, err)
		}
	}
	expect(t, "sctp", second(e.DialContext(t.Context(), "sctp", "web:80")), net.UnknownNetworkError("sctp"))
	expectServer(t, e, "tcp", "web:http", "web.1")

	e.DialTimeout = 20 * time.Millisecond
	expect(t, "an unused address", second(e.Dial(t.Context(), "tcp", "10.0.1.200", 80)), context.DeadlineExceeded)
	s.Close()
	expect(t, "after Close", second(e.Dial(t.Context(), "tcp", "web", 80)), net.ErrClosed)
}

func TestBackendsTakeTurns(t *testing.T) {
	t.Parallel()
	w := newWorld(t, "net")
	web := w.service("net", "web", true)
	tasks := []*task{web.start(), web.start(), web.start()}
	e := endpointOf(w.stacks())
	count := func(name string) map[string]int {
		got := make(map[string]int)
		for range 6 {
			got[must(askOnce(e.Dial(t.Context(), "udp", name, 80)))]++
		}
		return got
	}
	if got, want := count("web"), map[string]int{"web.1": 2, "web.2": 2, "web.3": 2}; !maps.Equal(got, want) {
		t.Errorf("flows: %v, want %v", got, want)
	}
	tasks[0].listener.Close()
	tasks[1].listener.Close()
	for range 4 {
		expectServer(t, e, "tcp", "web:80", "web.3")
		expectServer(t, e, "tcp", "tasks.web:80", "web.3")
	}
}

func TestStartingTaskThatListens(t *testing.T) {
	t.Parallel()
	w := newWorld(t, "net")
	web := w.service("net", "web", true)
	web.start().announce(func(ep *directory.Endpoint) {
		ep.Pending, ep.PendingProtocols = true, directory.Only(directory.TCP)
	})
	expectServer(t, endpointOf(w.stacks()), "tcp", web.vip.String()+":80", "web.1")
}

func TestOneOfTwelveBackendsListens(t *testing.T) {
	t.Parallel()
	w := newWorld(t, "net")
	web := w.service("net", "web", true)
	for range 11 {
		web.start().listener.Close()
	}
	web.start()
	for range 20 { // each guest begins at a random backend
		expectServer(t, endpointOf(w.stacks()), "tcp", "web:80", "web.12")
	}
}

// A burst of dials to a closed port must not fill a slow line.
func TestDialsShareRefusals(t *testing.T) {
	t.Parallel()
	const tasks, dials = 60, 60
	w := newWorld(t, "net")
	web := w.service("net", "web", true)
	for range tasks {
		web.start().listener.Close()
	}
	e, before := endpointOf(w.stacks()), w.frames.Load()
	var burst sync.WaitGroup
	for range dials {
		burst.Go(func() {
			_, err := e.DialContext(t.Context(), "tcp", "web:80")
			expect(t, "a closed port", err, syscall.ECONNREFUSED)
		})
	}
	burst.Wait()
	if tries := (w.frames.Load() - before) / 2; tries >= tasks*dials { // a SYN and a reset
		t.Errorf("%d dials have made %d tries, want fewer than one for each task", dials, tries)
	}
}

// All tasks of a service have the same rules.
func TestDenialEndsTheTries(t *testing.T) {
	t.Parallel()
	const tasks = 100
	w := newWorld(t, "net")
	w.rule = "the rule"
	web := w.service("net", "web", true)
	for range tasks {
		web.start()
	}
	before := w.frames.Load()
	_, err := endpointOf(w.stacks()).DialContext(t.Context(), "tcp", "web:99")
	expect(t, "a forbidden port", err, neterr.ErrForbidden)
	if tries := (w.frames.Load() - before) / 2; tries >= tasks { // a SYN and a reset
		t.Errorf("%d of %d tasks were tried", tries, tasks)
	}
}

func TestDatagramsFollowService(t *testing.T) {
	t.Parallel()
	w := newWorld(t, "net")
	web := w.service("net", "web", true)
	first := web.start()
	s := w.stacks()
	connected := must(endpointOf(s).Dial(t.Context(), "udp", "web", 80))
	unconnected := must(s.Select(nil).ListenPacket(":0"))
	unconnected.SetDeadline(time.Now().Add(patience))
	vip := net.UDPAddrFromAddrPort(netip.AddrPortFrom(web.vip, 80))
	check := func(want string) {
		if got, err := ask(connected); got != want || connected.RemoteAddr().String() != vip.String() {
			t.Errorf("connected to %s: answer of %q (%v), want %s", connected.RemoteAddr(), got, err, want)
		}
		must(unconnected.WriteTo([]byte("who?"), vip))
		buf := make([]byte, 100)
		if n, from, err := unconnected.ReadFrom(buf); err != nil || string(buf[:n]) != want+"\n" || from.String() != vip.String() {
			t.Errorf("unconnected: %q from %v (%v), want %s from %s", buf[:n], from, err, want, vip)
		}
	}
	check("web.1")
	next := web.start()
	check("web.1")
	first.announce(func(ep *directory.Endpoint) { ep.Disabled = true })
	check("web.1") // it has answered
	first.socket.Close()
	for _, send := range []func(){func() { connected.Write(nil) }, func() { unconnected.WriteTo(nil, vip) }} {
		send() // the task refuses this datagram
	}
	// The wire keeps the order, so both refusals precede this answer.
	must(askOnce(endpointOf(s).Dial(t.Context(), "tcp", first.addr.String(), 80)))
	check("web.2")
	web.start()
	next.Close()
	check("web.3")
	expect(t, "a datagram to the outside", second(unconnected.WriteTo(nil, &net.UDPAddr{IP: net.IPv4(192, 0, 2, 1), Port: 80})), syscall.ENETUNREACH)
}

func TestPing(t *testing.T) {
	t.Parallel()
	w := newWorld(t, "net")
	task := w.service("net", "web", true).start()
	e := endpointOf(w.stacks())
	target, err := e.Resolve(t.Context(), "web.1")
	if err != nil || !slices.Equal(target.Addrs, []netip.Addr{task.addr}) {
		t.Fatalf("a task without its ID: %v, %v", target.Addrs, err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	if _, err := must(e.Networks.Host(ctx, target.Network.ID)).Ping(ctx, task.addr, mtu); err != nil {
		t.Error(err)
	}
}

// TestYoungNetwork: a network that was just joined gets time to learn its names.
func TestYoungNetwork(t *testing.T) {
	t.Parallel()
	w := newWorld(t, "net")
	w.change("net", func(n *network) { n.base.YoungUntil = time.Now().Add(time.Hour) })
	e := endpointOf(w.stacks())
	for _, name := range []string{"web", "tasks.web", "web.net", "api.example"} {
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		expect(t, name, second(e.DialContext(ctx, "tcp", name+":80")), context.DeadlineExceeded)
		cancel()
	}
	var waiting sync.WaitGroup
	waiting.Go(func() { expectServer(t, e, "tcp", "web:80", "web.1") })
	waiting.Go(func() { expect(t, "nowhere", second(e.Resolve(t.Context(), "nowhere")), neterr.ErrNoName) })
	waiting.Go(func() {
		if snaps, err := e.Complete(t.Context()); err != nil || snaps[0].Services.Len() != 1 {
			t.Errorf("Complete returned before the network knew its service: %v", err)
		}
	})
	w.service("net", "web", true).start()
	w.change("net", func(n *network) { n.base.YoungUntil = time.Time{} })
	waiting.Wait()
}

func TestEgress(t *testing.T) {
	t.Parallel()
	w := newWorld(t, "open", "closed")
	w.change("closed", func(n *network) { n.base.Internal = true })
	outside := must(net.Listen("tcp4", "127.0.0.1:0"))
	defer outside.Close()
	go greet(outside, "outside")
	s := w.stacks()
	on := func(networks ...string) *endpoint.Endpoint {
		e := endpointOf(s, networks...)
		e.Egress = func(_ string, to netip.AddrPort) (netip.AddrPort, bool) {
			return netip.MustParseAddrPort(outside.Addr().String()), to.Port() == 80
		}
		return e
	}
	expectServer(t, on("open"), "tcp", "192.0.2.1:80", "outside")
	expectServer(t, on("closed", "open"), "tcp", "localhost:80", "outside") // by the machine's hosts file
	expect(t, "a forbidden port", second(on("open").Dial(t.Context(), "tcp", "192.0.2.1", 81)), neterr.ErrForbidden)
	expect(t, "an address from an internal network", second(on("closed").Dial(t.Context(), "tcp", "192.0.2.1", 80)), neterr.ErrForbidden)
	expect(t, "a name from an internal network", second(on("closed").Dial(t.Context(), "tcp", "localhost", 80)), neterr.ErrNoName)
	if _, err := on("open", "missing").Dial(t.Context(), "tcp", "192.0.2.1", 80); err == nil {
		t.Error("a connection left while a network was unknown")
	}
}

// TestListen connects two endpoints back to back.
func TestListen(t *testing.T) {
	t.Parallel()
	w := newWorld(t, "back", "front")
	server, client := w.stacks().Select(nil), endpointOf(w.stacks())
	streams, datagrams := must(server.Listen("api.front:80")), must(server.ListenPacket("API.front:80"))
	go greet(streams, "streams")
	go answer(datagrams, "datagrams")
	expectServer(t, client, "tcp", "api:80", "streams")
	expectServer(t, client, "udp", "api:80", "datagrams")
	expect(t, "the same port again", second(server.Listen("api.front:80")), syscall.EADDRINUSE)
	expect(t, "a name that the link refuses", second(server.Listen("taken.front:80")), errTaken)
	expect(t, "another's address", second(server.Listen("10.0.2.200:80")), syscall.EADDRNOTAVAIL)
	for address, want := range map[string]string{"api:80": "several networks", "api.other:80": "choose from network back, front"} {
		if _, err := server.Listen(address); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Listen(%s): error %v, want one with %q", address, err, want)
		}
	}

	nameless := must(server.Listen(".back:0"))
	go greet(nameless, "nameless")
	expectServer(t, client, "tcp", nameless.Addr().String(), "nameless")

	// The name goes with its last listener, and the address with its last connection.
	held := must(client.Dial(t.Context(), "tcp", "api", 80))
	must(ask(held))
	address := w.portAt(netip.MustParseAddrPort(streams.Addr().String()).Addr())
	streams.Close()
	expectServer(t, client, "udp", "api:80", "datagrams")
	datagrams.Close()
	expect(t, "after the last listener", second(client.Resolve(t.Context(), "api")), neterr.ErrNoName)
	if isClosed(address.Done()) {
		t.Error("the address ended before its connection")
	}
	held.Close()
	eventually.Within(patience).True(t, "the address is released", func() bool { return isClosed(address.Done()) })
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

func TestExpose(t *testing.T) {
	t.Parallel()
	w := newWorld(t, "net")
	program := must(net.Listen("tcp4", "127.0.0.1:0"))
	defer program.Close()
	go greet(program, "program")
	dial := func(_ context.Context, network string, port uint16) (net.Conn, error) {
		if port != 80 {
			return nil, syscall.ECONNREFUSED
		}
		return net.Dial(network, program.Addr().String())
	}
	server, client := w.stacks(), endpointOf(w.stacks())
	refused := w.attach("net")
	expect(t, "a name that the link refuses", second(server.Expose(t.Context(), refused, "taken", dial)), errTaken)
	if !isClosed(refused.Done()) {
		t.Error("the address of a refused name is not released")
	}

	p := w.attach("net")
	exposed := must(server.Expose(t.Context(), p, "dev", dial))
	c := must(client.Dial(t.Context(), "tcp", "dev", 80))
	if got, err := ask(c); got != "program" || exposed.Active() != 1 {
		t.Errorf("answer of %q (%v), with %d connections", got, err, exposed.Active())
	}
	expect(t, "another port", second(client.Dial(t.Context(), "tcp", "dev", 81)), syscall.ECONNREFUSED)
	if drops := server.Drops(); drops["stack_forward_failed"] == 0 {
		t.Errorf("the refused client is not counted: %v", drops)
	}
	lost := errors.New("the network was removed")
	p.end(lost)
	<-exposed.Done()
	expect(t, "Close", exposed.Close(), lost)
	if drops := server.Drops(); drops["stack_forward_failed"] == 0 {
		t.Errorf("the drops of a closed stack are forgotten: %v", drops)
	}
	expect(t, "the program's client", second(ask(c)), syscall.ECONNRESET)
}

func TestLostAddressIsReplaced(t *testing.T) {
	t.Parallel()
	w := newWorld(t, "net")
	w.service("net", "web", true).start()
	s := w.stacks()
	if err := s.Select(nil).Attach(t.Context()); err != nil {
		t.Fatal(err)
	}
	e := endpointOf(s)
	c := must(e.Dial(t.Context(), "tcp", "web", 80))
	must(ask(c))
	lost := errors.New("the lease has ended")
	w.portAt(must(e.Networks.Host(t.Context(), "net")).Addr()).end(lost)
	expect(t, "a connection of the lost address", second(c.Read(make([]byte, 1))), lost)
	expectServer(t, e, "tcp", "web:80", "web.1")
}

// After a freeze, a guest learns of the loss only by the first packet of a connection.
func TestDialOutlivesTheLossOfItsAddress(t *testing.T) {
	t.Parallel()
	w := newWorld(t, "net")
	w.service("net", "web", true).start()
	e := endpointOf(w.stacks())
	w.portAt(must(e.Networks.Host(t.Context(), "net")).Addr()).expired.Store(true)
	expectServer(t, e, "tcp", "web:80", "web.1")
}
