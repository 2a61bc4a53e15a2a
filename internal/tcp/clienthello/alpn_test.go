package clienthello

import (
	"crypto/tls"
	"io"
	"net"
	"net/http/httptest"
	"slices"
	"testing"
)

// accepted returns the server's end of a connection, while client uses the other one.
func accepted(t *testing.T, client func(net.Conn)) *net.TCPConn {
	t.Helper()
	l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	far, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	go func() {
		defer far.Close()
		client(far)
	}()
	conn, err := l.AcceptTCP()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return conn
}

func TestHandshakeGoesOn(t *testing.T) {
	certs := httptest.NewTLSServer(nil)
	defer certs.Close()
	offered := []string{"one", "two"}
	protocols, conn, err := PeekALPN(accepted(t, func(c net.Conn) {
		client := tls.Client(c, &tls.Config{NextProtos: offered, InsecureSkipVerify: true})
		io.WriteString(client, "hello")
		client.Close()
	}))
	if err != nil || !slices.Equal(protocols, offered) {
		t.Fatalf("protocols %q, %v", protocols, err)
	}
	if got, err := io.ReadAll(tls.Server(conn, &tls.Config{Certificates: certs.TLS.Certificates})); string(got) != "hello" {
		t.Errorf("read %q, %v", got, err)
	}
}

func TestNoTLS(t *testing.T) {
	if _, _, err := PeekALPN(accepted(t, func(c net.Conn) { io.WriteString(c, "GET / HTTP/1.0\r\n\r\n") })); err == nil {
		t.Error("HTTP passed for a ClientHello")
	}
}
