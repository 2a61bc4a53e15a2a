package cli

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	ovnd "github.com/ovnd/ovnd/api/client"
)

// An old node gets no request but the question for its version, and the question needs no connection of its own.
func TestRefuseOldNode(t *testing.T) {
	for server, refusal := range map[string]string{
		"Docker/0.11.0-dev+47bbf25 (linux)": "the node runs ovnd 0.11.0, but 0.13 works only with 0.12 or later: upgrade it to 0.12 first",
		"Docker/dev (linux)":                "the node runs ovnd 0.6 or older",
		"Docker/0.12.0-dev (linux)":         "",
		"Docker/28.2.2 (linux)":             "",
		"":                                  "",
	} {
		var paths []string
		node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			paths = append(paths, r.URL.Path)
			w.Header().Set("Server", server)
			_, _ = w.Write([]byte("{}"))
		}))
		c, dials := new(CLI), 0
		api := ovnd.NewWithDialer(c.RefuseOldNode(func(ctx context.Context) (net.Conn, error) {
			dials++
			return new(net.Dialer).DialContext(ctx, "tcp", node.Listener.Addr().String())
		}))
		_, err := api.Status(t.Context())
		api.Close()
		node.Close()
		want := []string{"/_ping", "/ovnd/status"}
		if refusal != "" {
			want = want[:1]
			if got := c.Explain(errors.New("error during connect")); !strings.HasPrefix(got, refusal) {
				t.Errorf("%s: the user reads %q", server, got)
			}
		}
		if (err != nil) != (refusal != "") || !slices.Equal(paths, want) || dials != 1 {
			t.Errorf("%s: %v, after %q on %d connections", server, err, paths, dials)
		}
	}
}

func TestNodeBehindProxyWithoutKeepAlive(t *testing.T) {
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Connection", "close")
		_, _ = w.Write([]byte("{}"))
	}))
	defer node.Close()
	api := ovnd.NewWithDialer(func(ctx context.Context) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", node.Listener.Addr().String())
	})
	api.WrapDialer(new(CLI).RefuseOldNode)
	if _, err := api.Status(t.Context()); err != nil {
		t.Error(err)
	}
}
