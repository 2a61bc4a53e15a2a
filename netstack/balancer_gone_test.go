package netstack

import (
	"crypto/rand"
	"errors"
	"io"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// An idle connection outlives the silence of its backend's node. One that sends meanwhile is reset.
func TestLostBackend(t *testing.T) {
	port := directory.Port{Protocol: directory.TCP, Target: 80, Published: 8080}
	for name, dial := range map[string]func(l *lan, client, backend *host) (net.Conn, error){
		"VIP": func(_ *lan, client, _ *host) (net.Conn, error) { return dialVIP(t, client, 80) },
		"mesh": func(l *lan, _, backend *host) (net.Conn, error) {
			return l.b.DialService(t.Context(), l.eps[backend.addr].ServiceID, port, nil)
		},
		"DialContext": func(l *lan, _, backend *host) (net.Conn, error) {
			return l.b.DialContext(t.Context(), "tcp", netip.AddrPortFrom(backend.addr, 80))
		},
	} {
		t.Run(name, func(t *testing.T) {
			l := newLAN(t)
			backend, client := l.addBackend("10.10.0.11"), l.addHost("10.10.0.20")
			serveTCP(t, backend, 80, func(c net.Conn) { _, _ = io.Copy(c, c) })
			l.publishAt(port.Published)
			l.publish()
			var idle, sending net.Conn
			for _, c := range []*net.Conn{&idle, &sending} {
				var err error
				if *c, err = dial(l, client, backend); err != nil {
					t.Fatal(err)
				}
				defer (*c).Close()
				request(t, *c, "before")
			}

			ep := l.eps[backend.addr]
			l.cut(backend.addr)
			l.remove(backend)
			snap := l.snapshot()
			snap.Lost = snap.Lost.With(ep.Addr, ep.ID)
			l.b.Update(snap)
			if _, err := sending.Write([]byte("?")); err != nil {
				t.Fatal(err)
			}
			eventually.Within(testTimeout).True(t, "a connection is reset", func() bool {
				l.b.resetGone(time.Now())
				l.b.resetGone(time.Now().Add(time.Hour))
				return l.b.Stats().Active < 2
			})
			if _, err := sending.Read(make([]byte, 1)); err == nil || errors.Is(err, io.EOF) {
				t.Errorf("the connection that sends: %v, want a reset", err)
			}

			l.mend(backend.addr)
			l.eps[ep.Addr] = ep
			l.publish()
			if got := request(t, idle, "after"); got != "after" {
				t.Errorf("the idle connection got %q, want \"after\"", got)
			}
		})
	}
}

func TestConnectionFollowsAnEndpointThatMoves(t *testing.T) {
	l := newLAN(t)
	backend, client := l.addBackend("10.10.0.11"), l.addHost("10.10.0.20")
	serveTCP(t, backend, 80, func(c net.Conn) { _, _ = io.Copy(c, c) })
	announce := func(lease string, at int64) {
		ep := *l.eps[backend.addr]
		ep.ID = directory.MovingID(lease, "", time.Unix(at, 0))
		l.eps[ep.Addr] = &ep
		l.publish()
		l.b.resetGone(time.Now())
		l.b.resetGone(time.Now().Add(time.Hour))
	}
	announce("lease", 1)
	c, err := dialVIP(t, client, 80)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	request(t, c, "before")
	announce("lease", 2)
	if got := request(t, c, "after"); got != "after" {
		t.Errorf("after a move the connection got %q", got)
	}
	announce("successor", 3)
	eventually.Within(testTimeout).True(t, "another endpoint at the address ends it", func() bool { return l.b.Stats().Active == 0 })
}

// A backend has sent all its data and has ended. Its client may take longer than GoneGrace to read it.
func TestGoneBackendDeliversLastData(t *testing.T) {
	port := directory.Port{Protocol: directory.TCP, Target: 80, Published: 8080}
	for delay, want := range map[time.Duration]string{lastDataTime / 2: "all", 2 * lastDataTime: ""} {
		l := newLAN(t)
		backend := l.addBackend("10.10.0.11")
		serveTCP(t, backend, 80, func(c net.Conn) { _, _ = io.WriteString(c, "all"); _ = c.Close() })
		l.publishAt(port.Published)
		l.publish()
		c, err := l.b.DialService(t.Context(), l.eps[backend.addr].ServiceID, port, nil)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		eventually.Within(testTimeout).True(t, "the FIN has arrived", func() bool { return serverHasEnded(c) })
		l.remove(backend)
		l.publish()
		l.b.resetGone(time.Now())
		l.b.resetGone(time.Now().Add(delay))
		if got, err := io.ReadAll(c); string(got) != want || (err == nil) != (want != "") {
			t.Errorf("after %v the client got %q and %v, want %q", delay, got, err, want)
		}
	}
}

// A client closes its pooled connection after the task has ended. Nobody acknowledges that FIN.
func TestClosedConnectionToGoneBackendEnds(t *testing.T) {
	t.Parallel() // mostly waiting
	l := newLAN(t)
	backend := l.addBackend("10.10.0.11")
	serveTCP(t, backend, 80, func(c net.Conn) { _ = c.Close() })
	l.publishAt(webTCP.Published)
	l.publish()
	c := must(l.b.DialService(t.Context(), l.eps[backend.addr].ServiceID, webTCP, nil))
	must(io.ReadAll(c))
	l.cut(backend.addr)
	l.remove(backend)
	l.publish()
	c.Close()
	eventually.Within(testTimeout).True(t, "the stack has no connection", func() bool { return len(l.b.Connections()) == 0 })
}

func TestDownloadOfGoneClientEnds(t *testing.T) {
	l := newLAN(t)
	backend, client := l.addBackend("10.10.0.11"), l.addHost("10.10.0.20")
	l.eps[client.addr] = &directory.Endpoint{ID: "client", Addr: client.addr}
	serveTCP(t, backend, 80, func(c net.Conn) { _, _ = io.Copy(c, rand.Reader) })
	l.publish()
	must(must(dialVIP(t, client, 80)).Read(make([]byte, 1)))
	isOpenAnHourLater := func() bool {
		l.b.resetUnreachableClients(time.Now())
		l.b.resetUnreachableClients(time.Now().Add(time.Hour))
		return l.b.Stats().Active > 0
	}
	l.cut(client.addr)
	if !isOpenAnHourLater() {
		t.Fatal("the connection of a silent client was reset")
	}
	l.remove(client)
	l.publish()
	eventually.Within(testTimeout).True(t, "the connection ends", func() bool {
		l.b.resetUnreachableClients(time.Now().Add(2 * time.Hour))
		return l.b.Stats().Active == 0
	})
}
