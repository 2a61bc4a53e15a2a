package httpconnect

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"runtime/debug"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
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

func TestDefaultPorts(t *testing.T) {
	for scheme, want := range map[string]string{"http": "proxy:80", "https": "proxy:443"} {
		if got := Address(&url.URL{Scheme: scheme, Host: "proxy"}); got != want {
			t.Errorf("%s: %s", scheme, got)
		}
	}
	if got := Authorization(nil); got != "" {
		t.Errorf("the authorization without a user is %q", got)
	}
}

func TestFailedHandshakeCloses(t *testing.T) {
	_, asked := startProxy(t, "200 OK")
	t.Setenv("NO_PROXY", "*")
	near, far := net.Pipe()
	_, err := Handshake(t.Context(), target,
		func(context.Context) (net.Conn, error) { return near, nil },
		func(context.Context, net.Conn) (net.Conn, error) { return nil, io.EOF })
	if open := far.SetDeadline(time.Time{}) == nil; err != io.EOF || open || asked.Load() != 0 {
		t.Fatalf("error %v; the connection is open: %t; the proxy was asked %d times", err, open, asked.Load())
	}
	if err := request(near, target, nil); err != io.ErrClosedPipe {
		t.Errorf("a request on a closed connection: %v", err)
	}
}

// Each failure names its cause, closes the connection, and is no refusal of the password.
func TestProxyFails(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(-1)) // a finalizer would close the connection
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	for _, c := range []struct{ scheme, answer, want string }{
		{"http", "HTTP/1.1 403 Forbidden\r\n\r\n", "403 Forbidden"},
		{"http", "nonsense\r\n", "malformed"},
		{"https", "HTTP/1.1 400 Bad Request\r\n\r\n", "TLS handshake"},
		{"http", "", "closed"}, // the caller gives up
	} {
		ctx, cancel := context.WithCancel(t.Context())
		var proxy sync.WaitGroup
		proxy.Go(func() {
			conn, _ := ln.Accept()
			defer conn.Close()
			conn.SetDeadline(time.Now().Add(time.Minute))
			conn.Read(make([]byte, 1))
			if io.WriteString(conn, c.answer); c.answer == "" {
				cancel()
			}
			if _, err := io.ReadAll(conn); errors.Is(err, os.ErrDeadlineExceeded) {
				t.Errorf("%q: the connection stays open", c)
			}
		})
		_, err := Via(ctx, &url.URL{Scheme: c.scheme, Host: ln.Addr().String()}, target)
		if !strings.Contains(fmt.Sprint(err), c.want) || Refusal() != nil {
			t.Errorf("%q: error %v, refusal %v", c, err, Refusal())
		}
		proxy.Wait()
		cancel()
	}
	if _, err := DialProxy(t.Context(), &url.URL{Scheme: "socks5", Host: ln.Addr().String()}); !strings.Contains(fmt.Sprint(err), "not supported") {
		t.Errorf("SOCKS: %v", err)
	}
}

func TestRefusalsBackOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, proxy := new(refusal), &url.URL{Host: "proxy"}
		for delay := minRefusalDelay; delay < maxRefusalDelay; delay *= 2 {
			r.note(proxy, ErrPassword)
			r.note(proxy, ErrPassword) // a simultaneous request
			time.Sleep(delay - time.Second)
			before := r.pending(proxy)
			time.Sleep(2 * time.Second)
			if after := r.pending(proxy); before == nil || after != nil {
				t.Errorf("before %v: %v; after: %v", delay, before, after)
			}
		}
	})
}

func TestSetProxyForgetsRefusal(t *testing.T) {
	addr, _ := startProxy(t, "200 OK")
	refusals.note(&url.URL{Host: addr}, ErrPassword)
	if err := SetProxy("http://new@"+addr, ""); err != nil {
		t.Fatal(err)
	}
	if proxy, _ := Proxy(target); proxy.String() != "http://new@"+addr || Refusal() != nil {
		t.Errorf("the proxy is %v, and the refusal %v", proxy, Refusal())
	}
}
