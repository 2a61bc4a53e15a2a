package cluster

import (
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os/exec"
	"strings"
	"testing"
)

// A tunnel to a manager serves this process alone, and its error has the proxy's reason.
func TestTunnel(t *testing.T) {
	asked := make(chan string, 2)
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		asked <- r.Host
		w.WriteHeader(http.StatusForbidden)
	}))
	defer s.Close()
	proxy, err := url.Parse(s.URL)
	if err != nil {
		t.Fatal(err)
	}
	tunnel, err := newTunnel("manager.test:2377", proxy)
	if err != nil {
		t.Fatal(err)
	}
	defer tunnel.Close()
	at := tunnel.listener.Addr().String()

	host, port, _ := net.SplitHostPort(at)
	if out, err := exec.Command("bash", "-c", "cat </dev/tcp/"+host+"/"+port).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	if len(asked) > 0 {
		t.Error("the proxy was asked for another process")
	}
	c, err := net.Dial("tcp", at)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if _, err := io.ReadAll(c); err != nil {
		t.Fatal(err)
	}
	if to := <-asked; to != "manager.test:2377" {
		t.Errorf("the proxy was asked for %s", to)
	}
	if err := ProxyError(); err == nil || !strings.Contains(err.Error(), "403 Forbidden") {
		t.Errorf("%v, want the proxy's answer", err)
	}
}
