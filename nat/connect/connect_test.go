package connect

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
)

// target is never dialed: the tests' proxy answers in its place.
const target = "manager.example:2377"

// startProxy starts a proxy that wants the password "right", answers with a status, and then echoes.
func startProxy(t *testing.T, status string) (addr string, asked *atomic.Int32) {
	asked = new(atomic.Int32)
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		asked.Add(1)
		if r.Header.Get("Proxy-Authorization") != "Basic dXNlcjpyaWdodA==" {
			w.WriteHeader(http.StatusProxyAuthRequired)
			return
		}
		c, _, _ := w.(http.Hijacker).Hijack()
		defer c.Close()
		io.WriteString(c, "HTTP/1.1 "+status+"\r\n\r\n")
		io.Copy(c, c)
	}))
	t.Cleanup(proxy.Close)
	t.Cleanup(ForgetRefusal)
	t.Setenv("NO_PROXY", "")
	t.Setenv("no_proxy", "")
	t.Setenv("HTTPS_PROXY", "http://user:right@"+proxy.Listener.Addr().String())
	return proxy.Listener.Addr().String(), asked
}

func blocked(context.Context) (net.Conn, error) { return nil, errors.New("blocked") }

// echo is a handshake that succeeds if a byte comes back.
func echo(_ context.Context, c net.Conn) (net.Conn, error) {
	if _, err := c.Write([]byte{1}); err != nil {
		return nil, err
	}
	_, err := io.ReadFull(c, make([]byte, 1))
	return c, err
}

func TestFirewallThatAcceptsAndResets(t *testing.T) {
	startProxy(t, "204 No Content") // any 2xx opens the tunnel
	c, err := Handshake(t.Context(), target, func(context.Context) (net.Conn, error) {
		near, far := net.Pipe()
		return near, far.Close()
	}, echo)
	if err != nil {
		t.Fatal(err)
	}
	c.Close()
}

func TestWrongPasswordIsTriedOnce(t *testing.T) {
	addr, asked := startProxy(t, "200 OK")
	t.Setenv("HTTPS_PROXY", "http://user:expired@"+addr)
	for range 5 {
		if _, err := Dial(t.Context(), target, blocked); !errors.Is(err, ErrPassword) {
			t.Fatalf("got %v", err)
		}
	}
	if asked.Load() != 1 || Refusal() == nil {
		t.Errorf("the proxy was asked %d times, and the refusal is %v", asked.Load(), Refusal())
	}
	t.Setenv("HTTPS_PROXY", "http://user:right@"+addr)
	c, err := Dial(t.Context(), target, blocked)
	if err != nil || Refusal() != nil {
		t.Fatalf("with the new password: %v, and the refusal is %v", err, Refusal())
	}
	c.Close()
}
