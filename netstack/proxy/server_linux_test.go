package proxy

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/internal/tcp/serving"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/udp/datagram"
	"github.com/ovnd/ovnd/internal/udp/udpflow"
)

type dialerFunc func() (net.Conn, error)

func (f dialerFunc) DialContext(context.Context, string, string) (net.Conn, error) { return f() }

// A pipedClient is one client of a proxy in virtual time. far is its destination.
type pipedClient struct {
	net.Conn
	far     net.Conn
	stop    context.CancelFunc
	serving sync.WaitGroup
	logged  strings.Builder
}

func sendPiped(t *testing.T, cfg Config, input string) *pipedClient {
	theirs, ours := net.Pipe()
	near, far := net.Pipe()
	ctx, stop := context.WithCancel(t.Context())
	c := &pipedClient{Conn: theirs, far: far, stop: stop}
	cfg.Own, cfg.Log = dialerFunc(func() (net.Conn, error) { return near, nil }), slog.New(slog.NewTextHandler(&c.logged, nil))
	c.serving.Go(func() {
		defer ours.Close()
		New(cfg).serve(ctx, ours)
	})
	go io.WriteString(c, input)
	t.Cleanup(func() {
		c.Close()
		far.Close()
		c.serving.Wait()
	})
	return c
}

const (
	socksConnect = "\x05\x01\x00" + "\x05\x01\x00\x03\x03web\x00\x50"
	httpConnect  = "CONNECT web:80 HTTP/1.1\r\n\r\n"
	httpGet      = "GET http://web/ HTTP/1.1\r\nHost: web\r\n\r\n"
)

func TestSilentClientsAreDisconnected(t *testing.T) {
	const own = "GET / HTTP/1.1\r\nHost: proxy\r\n\r\n"
	inputs := map[string]time.Duration{own: idleTimeout, own + "GET": handshakeTimeout}
	for _, whole := range []string{socksConnect, httpConnect, "\x05\x01\x02\x01\x01u\x01p"} {
		for n := range len(whole) {
			inputs[whole[:n]] = handshakeTimeout
		}
	}
	for input, want := range inputs {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			io.ReadAll(sendPiped(t, Config{Anybody: true}, input))
			if took := time.Since(began); took < want || took > want+lingerTimeout {
				t.Errorf("after %q the proxy waits %v, want %v", input, took, want)
			}
		})
	}
}

func TestIdleConnectionsLastUntilServerStops(t *testing.T) {
	const response = "HTTP/1.1 101 Go\r\n\r\n"
	for _, input := range []string{socksConnect, httpConnect, httpGet} {
		synctest.Test(t, func(t *testing.T) {
			c := sendPiped(t, Config{Anybody: true}, input)
			var up, down bytes.Buffer
			var copying sync.WaitGroup
			copying.Go(func() { io.Copy(&up, c.far) })
			copying.Go(func() { io.Copy(&down, c) })
			time.Sleep(time.Hour)
			exchange(t, c.far, []byte(response))
			time.Sleep(time.Hour)
			exchange(t, c, []byte("late"))
			synctest.Wait()
			c.stop()
			copying.Wait()
			if !strings.HasSuffix(up.String(), "late") || !strings.HasSuffix(down.String(), response) {
				t.Errorf("%q: the server got %q, and the client %q", input, &up, &down)
			}
		})
	}
}

func TestRefusedRequests(t *testing.T) {
	const refused = "proxy client refused"
	for _, tc := range []struct {
		anybody               bool
		input, answer, logged string
	}{
		{true, "hello\r\n", "400 Bad Request.*Connection: close.*not METHOD URL VERSION", ""},
		{true, "GET / HTTP/1.1\r\n" + strings.Repeat("x", maxHead) + "\r\n", "^HTTP/1.1 431", ""},
		{true, "GET /proxy.pac HTTP/1.1\r\n\r\n", "400 Bad Request.*a proxy that listens on a TCP port", ""},
		{true, "GET http://web/ HTTP/1.1\r\nProxy-Authorization: Bearer x\r\n\r\n", "407.*Proxy-Authenticate: Basic", refused},
		{false, httpGet, "^HTTP/1.1 407", refused},
		{false, socksConnect, "^\x05.$", refused},
		{true, "\x05\x01\x02\x01\x01u\x01p", "^\x05\x02\x01\x01$", refused},
		{true, "\x05\x01\x00\x05\x01\x00\x03\x00\x00\x50", "^\x05\x00$", ""},         // an empty name
		{true, "\x05\x01\x00\x05\x03\x00\x03\x01x\x00\x00", "^\x05\x00\x05\x07", ""}, // UDP without an address
	} {
		synctest.Test(t, func(t *testing.T) {
			c := sendPiped(t, Config{Anybody: tc.anybody, PAC: func(context.Context) (PAC, error) { return examplePAC, nil }}, tc.input)
			answer, _ := io.ReadAll(c)
			c.serving.Wait()
			if !regexp.MustCompile("(?s)"+tc.answer).Match(answer) || !strings.Contains(c.logged.String(), tc.logged) {
				t.Errorf("%.60q: answer %q, log %q", tc.input, answer, &c.logged)
			}
		})
	}
}

// The proxy must not keep one end when a write to the other fails. synctest reports that as a deadlock.
func TestOneEndHasClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := sendPiped(t, Config{Anybody: true}, httpConnect+"early")
		c.far.Close()
		expect(t, c, "HTTP/1.1 200 Connection established\r\n\r\n")
		expectEnd(t, c)

		const head = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
		for _, received := range []string{"", head, head + "1\r\n"} {
			c = sendPiped(t, Config{Anybody: true}, httpGet+"next")
			expect(t, c.far, "GET / HTTP/1.1\r\nHost: web\r\n\r\n")
			exchange(t, c.far, []byte(head+"1\r\nx\r\n"))
			expect(t, c, received)
			c.Close()
			expectEnd(t, c.far)
		}
	})
}

func TestBrokenMessagesAreNotCompleted(t *testing.T) {
	const chunked = "Transfer-Encoding: chunked\r\n\r\n"
	web, accept := origin(t)
	at := start(t, Config{Own: web, Anybody: true})
	wantEnd := func(c net.Conn, text string, want error) {
		t.Helper()
		if got, err := io.ReadAll(c); !errors.Is(err, want) || !strings.Contains(string(got), text) {
			t.Errorf("received %q and %v, want %q and %v", got, err, text, want)
		}
	}
	respond := func(response string) net.Conn {
		c := dialProxy(t, at)
		exchange(t, c, []byte(httpGet))
		far := accept()
		exchange(t, far, []byte("HTTP/1.1 200 OK\r\n"+response))
		far.(*net.TCPConn).CloseWrite()
		return c
	}
	wantEnd(respond("Half"), "502 Bad Gateway\r\nConnection: close", nil)
	wantEnd(respond(chunked), chunked, nil)
	wantEnd(respond(chunked+"no size\r\n"), "", syscall.ECONNRESET)
	exchange(t, dialProxy(t, at), []byte("POST http://web/ HTTP/1.1\r\n"+chunked+"no size\r\n"))
	wantEnd(accept(), "", syscall.ECONNRESET)
}

// viaUpstream sends plain HTTP for "outside" to the proxy at web:80.
type viaUpstream struct{ world }

func (d viaUpstream) DialHTTP(ctx context.Context, addr string) (net.Conn, error) {
	c, err := d.DialContext(ctx, "tcp", "web:80")
	if addr == "outside:80" {
		c = &Upstream{Conn: c, Authorization: "Basic dTpw"}
	}
	return c, err
}

func TestUpstreamProxy(t *testing.T) {
	web, accept := origin(t)
	at := start(t, Config{Own: viaUpstream{web}, Anybody: true})
	for name, want := range map[string]string{
		"web":     "GET /a?b HTTP/1.1\r\nHost: web\r\n\r\n",
		"outside": "GET http://outside/a?b HTTP/1.1\r\nProxy-Authorization: Basic dTpw\r\nHost: outside\r\n\r\n",
	} {
		exchange(t, dialProxy(t, at), []byte("GET http://"+name+"/a?b HTTP/1.1\r\n\r\n"))
		expect(t, accept(), want)
	}
}

func TestOwnResponses(t *testing.T) {
	const pac = "GET /proxy.pac HTTP/1.1\r\nHost: localhost\r\n\r\n"
	for _, tc := range []struct {
		request string
		err     error
		want    string
	}{
		{pac, nil, "^200 .*no-store.*x-ns-proxy-autoconfig.*nosniff"},
		{pac, io.EOF, "^503 "},
		{httpGet, fmt.Errorf("a\nb: %w", syscall.EMFILE), `^503 .*connection_limit_reached.*a\?b`},
	} {
		cfg := Config{Own: world{"web:80": tc.err}, Anybody: true, PAC: func(context.Context) (PAC, error) { return examplePAC, tc.err }}
		resp := roundTrip(t, start(t, cfg), tc.request)
		if got := fmt.Sprint(resp.StatusCode, resp.Header); !regexp.MustCompile(tc.want).MatchString(got) {
			t.Errorf("%s, want %s", got, tc.want)
		}
	}
}

func TestServeReportsClosedSocket(t *testing.T) {
	ln, socket := closing(net.Listen("tcp", "127.0.0.1:0"))(t), loopbackUDP(t)
	ln.Close()
	socket.Close()
	f := new(Forward)
	if tcp, udp := f.Serve(t.Context(), ln), f.ServeUDP(t.Context(), socket); tcp == nil || udp == nil || len(f.conns.slots) > 0 {
		t.Errorf("errors %v and %v, with %d slots in use", tcp, udp, len(f.conns.slots))
	}
}

func TestFullForwardServesInTurn(t *testing.T) {
	ln, to := closing(net.Listen("tcp", "127.0.0.1:0"))(t), echoServer(t)
	f := &Forward{Anybody: true, Dial: func(context.Context) (net.Conn, error) { return net.Dial("tcp", to.String()) }}
	f.init()
	f.conns.slots = make(chan struct{}, 1)
	first, next := dialProxy(t, ln.Addr().(*net.TCPAddr)), dialProxy(t, ln.Addr().(*net.TCPAddr))
	background(t, func(ctx context.Context) error { return f.Serve(ctx, ln) })
	first.Close()
	exchange(t, next, []byte("x"))
	expect(t, next, "x")
	if n := f.Active(); n != 1 {
		t.Errorf("%d clients, want 1", n)
	}
}

// A remoteListener shows its clients as those of another machine.
type remoteListener struct{ net.Listener }

type remoteClient struct{ *net.TCPConn }

func (remoteClient) RemoteAddr() net.Addr { return remoteConn{}.RemoteAddr() }

func (l remoteListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return remoteClient{c.(*net.TCPConn)}, nil
}

func TestClientOfAnotherMachine(t *testing.T) {
	ln, refused := closing(net.Listen("tcp", "127.0.0.1:0"))(t), make(chan error, 1)
	c, f := dialProxy(t, ln.Addr().(*net.TCPAddr)), &Forward{Refused: func(err error) { refused <- err }}
	background(t, func(ctx context.Context) error { return f.Serve(ctx, remoteListener{ln}) })
	if _, err := io.ReadAll(c); !errors.Is(err, syscall.ECONNRESET) || len(refused) != 1 {
		t.Errorf("at a forward: %v, and %d reports", err, len(refused))
	}

	socks := closing(net.Listen("tcp", "127.0.0.1:0"))(t)
	serveOn(t, Config{Own: world{}, Anybody: true}, remoteListener{socks})
	c = dialProxy(t, socks.Addr().(*net.TCPAddr))
	handshake(t, c, "", "")
	if reply, _ := ask(t, c, commandAssociate, "0.0.0.0", 0); reply != replyNotAllowed {
		t.Errorf("UDP without a port: reply %d", reply)
	}
}

func TestAssociationCountsDrops(t *testing.T) {
	counted, socket := new(drops.Counters), loopbackUDP(t)
	c := dialProxy(t, start(t, Config{Own: world{}, Anybody: true, Drops: counted}))
	handshake(t, c, "", "")
	_, at := ask(t, c, commandAssociate, "0.0.0.0", serving.AddrPort(socket.LocalAddr()).Port())
	for _, rest := range []string{"", "\x09x", "\x01x", "\x03\x01x\x00\x01"} {
		socket.WriteToUDPAddrPort([]byte("\x00\x00\x00"+rest), at)
	}
	loopbackUDP(t).WriteToUDPAddrPort([]byte("x"), at)
	for why, want := range map[drops.Reason]uint64{drops.ProxyMalformed: 3, drops.ProxyUnreachable: 1, drops.ProxyForeignSender: 1} {
		eventually.Within(testTimeout).True(t, why.String(), func() bool { return counted.Count(why) == want })
	}
}

func TestForwardReportsEachReasonNowAndThen(t *testing.T) {
	var logged strings.Builder
	var reports []string
	f := &Forward{Drops: new(drops.Counters), Log: slog.New(slog.NewTextHandler(&logged, nil)), Refused: func(err error) {
		reports = append(reports, strings.TrimPrefix(err.Error(), errors.Unwrap(err).Error()))
	}}
	u := &udpForward{Forward: f, socket: loopbackUDP(t), dropped: map[string]uint64{}, reported: map[string]time.Time{}}
	synctest.Test(t, func(*testing.T) {
		for range 3 {
			for _, err := range []error{udpflow.ErrFull, udpflow.ErrQueueFull, syscall.EMSGSIZE} {
				u.lost(datagram.One(make([]byte, datagram.MaxSize4+1)), err)
			}
			time.Sleep(reportInterval / 2)
		}
	})
	u.logDrops()
	if strings.Join(reports, "") != strings.Repeat(" (1 so far)", 3)+strings.Repeat(" (3 so far)", 3) || strings.Count(logged.String(), "\n") != 7 {
		t.Errorf("reports %q, log %s", reports, &logged)
	}
	for _, why := range []drops.Reason{drops.ProxyFlowsFull, drops.ProxyQueueFull, drops.Oversize} {
		if n := f.Drops.Count(why); n != 3 {
			t.Errorf("%v: %d, want 3", why, n)
		}
	}
}

func TestForwardUDPCountsItsFlows(t *testing.T) {
	socket, to := loopbackUDP(t), udpEcho(t, "a")
	f := &Forward{Anybody: true, Dial: func(context.Context) (net.Conn, error) { return net.Dial("udp", to.String()) }}
	t.Cleanup(func() {
		if n := f.Active(); n != 0 {
			t.Errorf("%d flows after the end", n)
		}
	})
	background(t, func(ctx context.Context) error { return f.ServeUDP(ctx, socket) })
	loopbackUDP(t).WriteTo([]byte("x"), socket.LocalAddr())
	eventually.Within(testTimeout).True(t, "a flow", func() bool { return f.Active() == 1 })
}

type fastConn struct {
	net.Conn
	spliced int
}

func (c *fastConn) Splice(_, _ net.Conn) { c.spliced++ }

func TestSpliceTakesFasterWay(t *testing.T) {
	c := new(fastConn)
	Splice(c, nil)
	Splice(nil, c)
	if c.spliced != 2 {
		t.Errorf("%d calls, want 2", c.spliced)
	}
}

func TestRelaysCountDropsWhileTheyEnd(t *testing.T) {
	counted, socket := new(drops.Counters), datagram.Adopt(loopbackUDP(t))
	from, one := netip.MustParseAddrPort("127.0.0.1:1"), datagram.One([]byte("\x00\x00\x00\x03\x01x\x00\x01"))
	a := &association{
		s: New(Config{Drops: counted}), sender: sender{host: from.Addr()}, flows: udpflow.NewRelay[string, *udpflow.RelayFlow](t.Context(), udpflow.Config[string]{}, nil),
	}
	u := &udpForward{
		Forward: &Forward{Anybody: true, Drops: counted}, socket: loopbackUDP(t), relay: socket, dropped: map[string]uint64{}, reported: map[string]time.Time{},
		flows: udpflow.NewRelay[netip.AddrPort, *forwardFlow](t.Context(), udpflow.Config[netip.AddrPort]{}, nil),
	}
	u.init()
	a.flows.Close()
	u.flows.Close()
	a.forward(nil, from, one)
	u.forward(nil, datagram.Route{Peer: from}, one)
	a.newFlow("x:1").AnswerLost(one, net.ErrClosed)
	u.newFlow(datagram.Route{Peer: from}).AnswerLost(one, net.ErrClosed)
	if sent, answers := counted.Count(drops.ProxyUnreachable), counted.Count(drops.ProxyAnswer); sent != 2 || answers != 2 {
		t.Errorf("%d datagrams and %d answers, want two of each", sent, answers)
	}
}
