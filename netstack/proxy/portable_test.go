package proxy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/host/neterr"
	"github.com/ovnd/ovnd/internal/tcp/serving"
)

// The tests of this file run on every system.

// background runs serve until the test ends.
func background(t *testing.T, serve func(context.Context) error) {
	var work sync.WaitGroup
	t.Cleanup(work.Wait)
	work.Go(func() {
		if err := serve(t.Context()); err != nil {
			t.Error(err)
		}
	})
}

// closing returns a function that fails the test for an error, and else closes c when the test ends.
func closing[C io.Closer](c C, err error) func(*testing.T) C {
	return func(t *testing.T) C {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = c.Close() })
		return c
	}
}

func loopbackUDP(t *testing.T) *net.UDPConn {
	t.Helper()
	return closing(net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)}))(t)
}

// needSocketUsers skips a test on a system that does not name the users of sockets.
func needSocketUsers(t *testing.T) {
	t.Helper()
	if limit := UserCheckLimit(); limit != "" {
		t.Skip(limit)
	}
}

func TestSystemNamesOwnSockets(t *testing.T) {
	needSocketUsers(t)
	ln := closing(net.Listen("tcp4", "127.0.0.1:0"))(t)
	closing(net.Dial("tcp4", ln.Addr().String()))(t)
	accepted := closing(ln.Accept())(t)
	if !OwnProcess(accepted) {
		t.Error("this process's TCP connection is not its own")
	}
	if isOwnSocket(accepted.LocalAddr(), &net.TCPAddr{IP: net.IPv4(127, 0, 0, 9), Port: 1}) {
		t.Error("a connection that does not exist is this user's")
	}
	a, b := loopbackUDP(t), loopbackUDP(t)
	if !isOwnSocket(a.LocalAddr(), b.LocalAddr()) {
		t.Error("this process's UDP socket is not its own")
	}
	if isOwnSocket(a.LocalAddr(), &net.UDPAddr{IP: net.IPv4(127, 0, 0, 9), Port: int(serving.AddrPort(b.LocalAddr()).Port())}) {
		t.Error("a UDP socket that does not exist is this user's")
	}
}

func TestSystemRefusal(t *testing.T) {
	// The port of a connection's client has no listener, and nobody else can get it.
	ln := closing(net.Listen("tcp4", "127.0.0.1:0"))(t)
	client := closing(net.Dial("tcp4", ln.Addr().String()))(t)
	_, err := net.Dial("tcp4", client.LocalAddr().String())
	if f := failureOf(err); f.reply != replyRefused {
		t.Errorf("%v: %+v, want a refusal", err, f)
	}
}

func TestForwardUDP(t *testing.T) {
	server, socket := loopbackUDP(t), loopbackUDP(t)
	f := &Forward{Dial: func(context.Context) (net.Conn, error) { return net.Dial("udp", server.LocalAddr().String()) }}
	background(t, func(ctx context.Context) error { return f.ServeUDP(ctx, socket) })
	buf, sources := make([]byte, 100), make(map[netip.AddrPort]bool)
	clients := []*net.UDPConn{loopbackUDP(t), loopbackUDP(t)}
	for i := range 4 {
		client, text := clients[i%2], fmt.Sprint("datagram ", i)
		_ = client.SetDeadline(time.Now().Add(time.Minute))
		_ = server.SetDeadline(time.Now().Add(time.Minute))
		_, _ = client.WriteTo([]byte(text), socket.LocalAddr())
		n, from, err := server.ReadFromUDPAddrPort(buf)
		if err != nil {
			t.Fatal(err)
		}
		sources[from] = true
		_, _ = server.WriteToUDPAddrPort(buf[:n], from)
		if n, err := client.Read(buf); err != nil || string(buf[:n]) != text {
			t.Fatalf("answer %q, %v, want %q", buf[:n], err, text)
		}
	}
	if len(sources) != 2 || f.Active() != 2 {
		t.Errorf("%d sources and %d flows, want one for each of two clients", len(sources), f.Active())
	}
}

func TestForwardUDPReportsDrops(t *testing.T) {
	needSocketUsers(t)
	socket, refused := loopbackUDP(t), make(chan error, 10)
	// This datagram's socket is closed before the forward starts, so its user is unknown.
	gone, client := loopbackUDP(t), loopbackUDP(t)
	_, _ = gone.WriteTo([]byte("x"), socket.LocalAddr())
	_ = gone.Close()
	f := &Forward{
		Dial:    func(context.Context) (net.Conn, error) { return nil, neterr.ErrNoName },
		Refused: func(err error) { refused <- err },
	}
	background(t, func(ctx context.Context) error { return f.ServeUDP(ctx, socket) })
	if err := <-refused; !strings.Contains(err.Error(), dropUser) {
		t.Fatalf("from a closed socket: %v", err)
	}
	_, _ = client.WriteTo([]byte("x"), socket.LocalAddr())
	if err := <-refused; !errors.Is(err, neterr.ErrNoName) {
		t.Errorf("to an unknown name: %v", err)
	}
}

var examplePAC = PAC{
	Names: []string{"Web", "", "localhost", `x"];throw 1;//`}, Domains: []string{"staging"},
	Subnets: []netip.Prefix{netip.MustParsePrefix("10.0.1.0/24"), netip.MustParsePrefix("fd00::/64")},
}

func TestPACAccess(t *testing.T) {
	for _, tc := range []struct {
		what, query, host string
		own               Dialer
		status            int
	}{
		{"this user", "", "", new(net.Dialer), http.StatusOK},
		{"this user's browser, for a page that has rebound its name", "", "example.com", new(net.Dialer), http.StatusForbidden},
		{"another user", "", "", nil, http.StatusForbidden},
		{"a wrong key", "?key=no", "", nil, http.StatusForbidden},
		{"the key", "?key=sesame", "", nil, http.StatusOK},
	} {
		ln := closing(net.Listen("tcp4", "127.0.0.1:0"))(t)
		s := New(Config{Own: tc.own, PACKey: "sesame", PAC: func(context.Context) (PAC, error) { return examplePAC, nil }})
		background(t, func(ctx context.Context) error { return s.Serve(ctx, ln) })
		req, _ := http.NewRequest(http.MethodGet, "http://"+ln.Addr().String()+PACPath+tc.query, nil)
		req.Host, req.Close = tc.host, true
		resp, err := new(http.Transport).RoundTrip(req)
		if err != nil {
			t.Fatal(err)
		}
		body, _ := io.ReadAll(resp.Body)
		_ = resp.Body.Close()
		if resp.StatusCode != tc.status || strings.Contains(string(body), "PROXY "+ln.Addr().String()) != (tc.status == http.StatusOK) {
			t.Errorf("%s: status %d, want %d: %s", tc.what, resp.StatusCode, tc.status, body)
		}
	}
}

// TestPACScript runs the file in a JavaScript engine.
func TestPACScript(t *testing.T) {
	engine, err := exec.LookPath("node")
	if err != nil {
		t.Skip(err)
	}
	script := examplePAC.script(netip.MustParseAddrPort("127.0.0.1:1080")) + `
function isInNet(host, net, mask) {
	return host.split(".").map((b, i) => b & mask.split(".")[i]).join(".") === net;
}
for (const host of process.argv.slice(1)) console.log(FindProxyForURL("http://" + host + "/", host));`
	for want, hosts := range map[string][]string{
		"PROXY 127.0.0.1:1080\n": {"web", "WEB.", "tasks.web", "web.staging", "new.staging", "10.0.1.7"},
		"DIRECT\n":               {"example.com", "intranet", "localhost", "constructor", "staging", "web.example.com", "10.0.2.7"},
	} {
		out, err := exec.Command(engine, append([]string{"-e", script}, hosts...)...).CombinedOutput()
		if err != nil || string(out) != strings.Repeat(want, len(hosts)) {
			t.Errorf("%s: %v\n%swant %s", hosts, err, out, want)
		}
	}
}
