package dataplane_test

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"syscall"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// Connections and datagrams to a VIP alternate strictly between a backend on this
// node and one on another. Both see the client's own address.
func TestVIPDirect(t *testing.T) {
	for _, encrypted := range []bool{false, true} {
		for _, vip := range []netip.Addr{webVIP, web6VIP} {
			t.Run(fmt.Sprintf("encrypted=%v vip=%s", encrypted, vip), func(t *testing.T) { testVIPDirect(t, encrypted, vip) })
		}
	}
}

func testVIPDirect(t *testing.T, encrypted bool, vip netip.Addr) {
	w := newVIPWorld(t, encrypted)
	client, here, there := w.guest(0, 20), w.guest(0, 11), w.guest(1, 12)
	for _, g := range []*guest{here, there} {
		g.listen(80)
		g.serves()
	}
	for _, network := range []string{"tcp", "udp"} {
		var last string
		for i := range 20 {
			c := client.mustDial(network, 0, at(vip, 80))
			var who, sees string
			if network == "tcp" {
				who, sees = greeted(t, c)
				echoes(t, c, fmt.Sprint("round ", i))
			} else {
				who, sees = asked(t, c, 5000)
			}
			if who == last {
				t.Fatalf("%s: %s got two turns in a row, at connection %d from %s; %+v, %+v", network, who, i, sees, w.balancer.Stats(), w.nodes[0].Stats().VIPs)
			}
			if last = who; sees != c.LocalAddr().String() {
				t.Errorf("%s sees the client as %s, want %s", who, sees, c.LocalAddr())
			}
			if c.RemoteAddr().String() != at(vip, 80).String() {
				t.Errorf("the client sees the server as %s, want the VIP", c.RemoteAddr())
			}
		}
	}
	if st := w.balancer.Stats(); st.DirectConnections != 20 || st.DirectFlows != 20 || st.Connections != 20 || st.Active != 0 {
		t.Errorf("balancer counters %+v, want 20 direct connections and flows, none active", st)
	}
	if st := w.nodes[0].Stats().VIPs; st.Begun != 40 || st.Full != 0 {
		t.Errorf("NAT counters %+v, want 40 flows and none refused", st)
	}
}

// Every byte arrives when 20 MiB are sent in each direction at once.
func TestVIPDirectTransfers(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	const size = 20 << 20
	for _, encrypted := range []bool{false, true} {
		for node, where := range []string{"here", "there"} {
			t.Run(fmt.Sprintf("encrypted=%v %s", encrypted, where), func(t *testing.T) {
				w := newVIPWorld(t, encrypted)
				client, server := w.guest(0, 20), w.guest(node, 11)
				server.listen(80)
				server.serves()
				c := client.mustDial("tcp", 0, at(webVIP, 80)).(*net.TCPConn)
				if who, _ := greeted(t, c); who != server.Name() {
					t.Fatalf("connected to %s, want the only backend", who)
				}
				_ = c.SetDeadline(time.Now().Add(2 * time.Minute))
				data := noise(size, 9)
				sent := make(chan error, 1)
				go func() {
					_, err := c.Write(data)
					sent <- errors.Join(err, c.CloseWrite())
				}()
				sum := sha256.New()
				n, err := io.Copy(sum, c)
				if err != nil || n != size || [32]byte(sum.Sum(nil)) != sha256.Sum256(data) {
					t.Fatalf("received %d of %d bytes, or changed ones; error %v", n, size, err)
				}
				if err := <-sent; err != nil {
					t.Error(err)
				}
				w.until("the connection has ended", func() bool { return w.nodes[0].Stats().VIPs.Flows == 0 })
				if st := server.stats(); st.Active != 0 || st.Direct != 0 || st.Connections != 1 {
					t.Errorf("backend counters %+v, want one connection, none active", st)
				}
			})
		}
	}
}

// Backends that refuse are skipped, and so is an unresponsive one. The client is
// refused when all backends refuse.
func TestVIPDirectSkipsBackends(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	w := newVIPWorld(t, false)
	client, good := w.guest(0, 20), w.guest(1, 12)
	good.listen(80)
	refusing, silent := w.guest(0, 11), w.guest(1, 13)
	silent.Down("eth0")
	for _, g := range []*guest{refusing, good, silent} {
		g.serves()
	}
	for range 6 {
		c := client.mustDial("tcp", 0, at(webVIP, 80))
		if who, _ := greeted(t, c); who != good.Name() {
			t.Fatalf("connected to %s, want the only backend that works", who)
		}
	}
	if st := refusing.stats(); st.Failures == 0 || st.Connections != 0 || st.Active != 0 {
		t.Errorf("counters of the refusing backend %+v, want failures only", st)
	}
	if st := silent.stats(); st.Failures != 1 { // later connections skipped it without waiting
		t.Errorf("counters of the unresponsive backend %+v, want one failure", st)
	}
	if st := w.balancer.Stats(); st.DirectConnections != 6 || st.Connections != 6 {
		t.Errorf("balancer counters %+v, want 6 direct connections", st)
	}
	if _, err := client.dial("tcp", 0, at(webVIP, 81)); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("connection to a port without a server: %v, want ECONNREFUSED", err)
	}
	if st := w.balancer.Stats(); st.NoBackend != 1 {
		t.Errorf("balancer counters %+v, want one connection without a backend", st)
	}
}

// A datagram goes to the next backend if the first has no socket. If none has one,
// the client gets an error.
func TestVIPDirectRefusedDatagrams(t *testing.T) {
	w := newVIPWorld(t, false)
	client, good := w.guest(0, 20), w.guest(1, 12)
	good.listen(53)
	for _, g := range []*guest{w.guest(0, 11), good, w.guest(1, 13)} {
		g.serves()
	}
	c := client.mustDial("udp", 0, at(webVIP, 53))
	buf := make([]byte, 100)
	w.until("an answer", func() bool {
		_, _ = c.Write([]byte("?"))
		_ = c.SetReadDeadline(time.Now().Add(50 * time.Millisecond))
		n, err := c.Read(buf)
		if errors.Is(err, syscall.ECONNREFUSED) {
			t.Fatal("the client got the error of one backend, want the next backend's answer")
		}
		return n > 0
	})
	c = client.mustDial("udp", 0, at(webVIP, 54))
	w.until("the client gets an error", func() bool {
		_, err := c.Write([]byte("?"))
		return errors.Is(err, syscall.ECONNREFUSED)
	})
}

// Connections to a removed endpoint are reset. Those to a draining one continue, and so do its answered UDP flows.
func TestVIPDirectEnds(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	w := newVIPWorld(t, false)
	client, old, fresh := w.guest(0, 20), w.guest(1, 11), w.guest(0, 12)
	old.listen(80)
	fresh.listen(80)
	old.serves()
	c, u := client.mustDial("tcp", 0, at(webVIP, 80)), client.mustDial("udp", 0, at(webVIP, 80))
	greeted(t, c)
	if who, _ := asked(t, u, 10); who != old.Name() {
		t.Fatalf("answer from %s, want the only backend", who)
	}
	fresh.serves()
	old.change(func(ep *directory.Endpoint) { ep.Disabled = true })
	echoes(t, c, "draining")
	if who, _ := asked(t, u, 10); who != old.Name() {
		t.Errorf("answer from %s, want the draining backend", who)
	}
	for range 4 {
		if who, _ := greeted(t, client.mustDial("tcp", 0, at(webVIP, 80))); who != fresh.Name() {
			t.Errorf("new connection went to %s, which is draining", who)
		}
	}
	if st := old.stats(); !st.Draining || st.Active != 2 || st.Direct != 2 {
		t.Errorf("counters of the draining backend %+v, want its two flows", st)
	}
	old.leave()
	w.until("the old backend's UDP flow has ended", func() bool { return w.nodes[0].Stats().VIPs.UDP == 0 })
	if who, _ := asked(t, u, 10); who != fresh.Name() {
		t.Errorf("answer from %s, want the remaining backend", who)
	}
	_ = c.SetDeadline(time.Now().Add(testTimeout))
	if _, err := c.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("connection to a removed endpoint: %v, want ECONNRESET", err)
	}
}

// A client whose own turn it is reaches itself through the proxy, and no turn is
// lost.
func TestVIPDirectHairpin(t *testing.T) {
	w := newVIPWorld(t, false)
	a, b := w.guest(0, 11), w.guest(1, 12)
	for _, g := range []*guest{a, b} {
		g.listen(80)
		g.serves()
	}
	last := ""
	for i := range 10 {
		who, sees := greeted(t, a.mustDial("tcp", 0, at(webVIP, 80)))
		if who == last {
			t.Fatalf("%s got two turns in a row, at connection %d", who, i)
		}
		last = who
		if host, _, _ := net.SplitHostPort(sees); (who == a.Name()) != (host == webLB.Addr().String()) {
			t.Errorf("%s sees the client as %s", who, sees)
		}
	}
	if st := w.balancer.Stats(); st.DirectConnections != 5 || st.Connections != 10 {
		t.Errorf("balancer counters %+v, want 5 of 10 connections direct", st)
	}
}

// A service can request the proxied way.
func TestVIPProxied(t *testing.T) {
	w := newVIPWorld(t, false)
	client, server := w.guest(0, 20), w.guest(1, 11)
	server.listen(80)
	server.serves()
	server.change(func(ep *directory.Endpoint) { ep.Way = directory.Proxied })
	for _, network := range []string{"tcp", "udp"} {
		c := client.mustDial(network, 0, at(webVIP, 80))
		sees := ""
		if network == "tcp" {
			_, sees = greeted(t, c)
		} else {
			_, sees = asked(t, c, 10)
		}
		if host, _, _ := net.SplitHostPort(sees); host != webLB.Addr().String() {
			t.Errorf("%s: the backend sees the client as %s, want the balancer", network, sees)
		}
	}
	if st := w.nodes[0].Stats().VIPs; st.Begun != 0 {
		t.Errorf("NAT counters %+v, want no flows", st)
	}
}
