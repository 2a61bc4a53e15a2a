package apiserver

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"testing"
	"time"
)

// A client that reads the response's header through a buffer, and then reads from the
// socket, gets all output, also on a busy machine.
func TestHijackKeepsHeaderApart(t *testing.T) {
	l, err := net.Listen("unix", filepath.Join(t.TempDir(), "s"))
	if err != nil {
		t.Fatal(err)
	}
	srv := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h, err := hijack(r.Context(), w, r, false)
		if err != nil {
			t.Error(err)
			return
		}
		_, _ = io.WriteString(h, "output")
		_ = h.Close()
	})}
	go func() { _ = srv.Serve(l) }()
	t.Cleanup(func() { _ = srv.Close() })
	for _, pause := range []time.Duration{0, 20 * time.Millisecond} {
		conn, err := net.Dial("unix", l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		_, _ = io.WriteString(conn, "POST /exec HTTP/1.1\r\nHost: d\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n")
		time.Sleep(pause) // the client gets no CPU time
		resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
		if err != nil || resp.StatusCode != http.StatusSwitchingProtocols {
			t.Fatal(resp, err)
		}
		got, err := io.ReadAll(conn)
		if err != nil || string(got) != "output" {
			t.Errorf("after %v: %q, %v", pause, got, err)
		}
		_ = conn.Close()
	}
}
