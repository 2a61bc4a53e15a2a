package sessions

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/discovery/resolver"
	"github.com/ovnd/ovnd/internal/guest/endpoint"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// emptyNetwork is a network without endpoints.
type emptyNetwork struct{ snap *directory.Snapshot }

func (n emptyNetwork) Snapshots(context.Context) ([]*directory.Snapshot, error) {
	return []*directory.Snapshot{n.snap}, nil
}

func (emptyNetwork) Host(context.Context, string) (endpoint.Host, error) { return nil, net.ErrClosed }
func (emptyNetwork) Attach(context.Context) error                        { return nil }
func (emptyNetwork) Names() []string                                     { return nil }
func (emptyNetwork) IsDefault() bool                                     { return false }
func (emptyNetwork) Close()                                              {}

// companyProxy answers each request with its line and password. After CONNECT it speaks first.
func companyProxy(t *testing.T) (url string) {
	ln, err := net.Listen("tcp4", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ln.Close() })
	go func() {
		for c, err := ln.Accept(); err == nil; c, err = ln.Accept() {
			if r, err := http.ReadRequest(bufio.NewReader(c)); err == nil {
				fmt.Fprintf(c, "HTTP/1.1 200 OK\r\n\r\ncompany: %s %s %s", r.Method, r.RequestURI, r.Header["Proxy-Authorization"])
			}
			c.Close()
		}
	}()
	return "http://u:p@" + ln.Addr().String()
}

func TestProxyChainsToTheCompanysProxy(t *testing.T) {
	company, store := companyProxy(t), directory.NewStore()
	h := New(Config{
		Log: slog.New(slog.DiscardHandler), Names: resolver.New(resolver.Config{Store: store}),
		Egress: func(_ string, to netip.AddrPort) (netip.AddrPort, bool) { return to, false },
	})
	t.Cleanup(h.Close)
	for _, c := range []struct {
		request, want string
		internal      bool
	}{
		{request: "GET http://packages.test/a?b;c", want: "company: GET http://packages.test/a?b;c [Basic dTpw]"},
		{request: "CONNECT packages.test:22", want: "company: CONNECT packages.test:22 [Basic dTpw]"},
		{request: "CONNECT packages.test:22", want: "no such name", internal: true},
		{request: "GET http://192.0.2.1/", want: "not allowed"},
	} {
		networks := emptyNetwork{&directory.Snapshot{ID: "n", Name: "staging", Internal: c.internal}}
		s, err := h.serveProxy(networks, "127.0.0.1:0", true, &types.UpstreamProxy{HTTP: company, HTTPS: company})
		if err != nil {
			t.Fatal(err)
		}
		client, err := net.Dial("tcp", s.state.Listen)
		if err != nil {
			t.Fatal(err)
		}
		fmt.Fprintf(client, "%s HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n", c.request)
		if got, err := io.ReadAll(client); !strings.Contains(string(got), c.want) {
			t.Errorf("%s: %q, %v; want %q", c.request, got, err, c.want)
		}
		client.Close()
	}
}
