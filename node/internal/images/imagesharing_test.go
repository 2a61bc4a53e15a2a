package images

import (
	"crypto/tls"
	"io"
	"log/slog"
	"net"
	"net/http"
	"testing"
	"time"

	"github.com/ovnd/ovnd/crypto/swarmtest"
)

// workerOfNewSwarm returns the TLS configuration of a worker.
func workerOfNewSwarm(t *testing.T) *tls.Config {
	t.Helper()
	ca, err := swarmtest.New("swarm")
	if err != nil {
		t.Fatal(err)
	}
	worker, err := ca.Worker("w")
	if err != nil {
		t.Fatal(err)
	}
	return worker.TLS(func(string) bool { return false })
}

// Tasks with published ports are on the ingress network too, and must not get the node's images.
func TestOnlyMembersGetImages(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	member, otherSwarm := workerOfNewSwarm(t), workerOfNewSwarm(t)
	otherSwarm.VerifyConnection = nil
	srv := &http.Server{ReadHeaderTimeout: time.Minute, Handler: http.NotFoundHandler(), ErrorLog: slog.NewLogLogger(slog.DiscardHandler, 0)}
	go func() { _ = srv.Serve(admitMembers(ln, func() (*tls.Config, error) { return member, nil })) }()
	defer srv.Close()
	for name, config := range map[string]*tls.Config{"member": member, "other swarm": otherSwarm, "no certificate": {InsecureSkipVerify: true}} {
		client := http.Client{Transport: &http.Transport{TLSClientConfig: config, DisableKeepAlives: true}}
		resp, err := client.Get("https://" + ln.Addr().String())
		if err == nil {
			resp.Body.Close()
		}
		if (err == nil) != (config == member) {
			t.Errorf("%s: error %v", name, err)
		}
	}
}

// TestStalledImageClient: a node that stops reading does not keep others from the image
// server for long.
func TestStalledImageClient(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	srv := &http.Server{ReadHeaderTimeout: time.Second, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		for r.URL.Path == "/layer" {
			if _, err := w.Write(make([]byte, 1<<20)); err != nil {
				return
			}
		}
	})}
	go func() { _ = srv.Serve(limitConnections(ln, 1, 50*time.Millisecond)) }()
	defer srv.Close()
	stalled, err := net.Dial("tcp", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer stalled.Close()
	if _, err := io.WriteString(stalled, "GET /layer HTTP/1.1\r\nHost: node\r\n\r\n"); err != nil {
		t.Fatal(err)
	}
	client := http.Client{Timeout: 10 * time.Second}
	resp, err := client.Get("http://" + ln.Addr().String() + "/other")
	if err != nil {
		t.Fatal(err)
	}
	_ = resp.Body.Close() // empty
}
