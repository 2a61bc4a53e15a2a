package splice

import (
	"bytes"
	"crypto/rand"
	"io"
	"net"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/host/neterr"
)

// pair returns both ends of a TCP connection.
func pair(t *testing.T) (a, b *net.TCPConn) {
	t.Helper()
	ln, err := net.ListenTCP("tcp4", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	if a, err = net.DialTCP("tcp4", nil, ln.Addr().(*net.TCPAddr)); err != nil {
		t.Fatal(err)
	}
	if b, err = ln.AcceptTCP(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { a.Close(); b.Close() })
	a.SetDeadline(time.Now().Add(30 * time.Second))
	return a, b
}

// A noSocket hides a connection's descriptor, as the connections of a network stack have none.
type noSocket struct {
	net.Conn
	tcp *net.TCPConn
}

func (c noSocket) CloseWrite() error           { return c.tcp.CloseWrite() }
func (c noSocket) SetLinger(seconds int) error { return c.tcp.SetLinger(seconds) }

// eachKind runs test with a client and a server that are spliced. Afterwards Conns has to return.
func eachKind(t *testing.T, test func(t *testing.T, client, server *net.TCPConn)) {
	for kind, wrap := range map[string]func(*net.TCPConn) net.Conn{
		"sockets": func(c *net.TCPConn) net.Conn { return c },
		"others":  func(c *net.TCPConn) net.Conn { return noSocket{c, c} },
	} {
		t.Run(kind, func(t *testing.T) {
			client, near := pair(t)
			server, far := pair(t)
			done := make(chan struct{})
			go func() { Conns(wrap(near), wrap(far)); close(done) }()
			test(t, client, server)
			select {
			case <-done:
			case <-time.After(30 * time.Second):
				t.Error("Conns has not returned")
			}
		})
	}
}

func TestHalfClose(t *testing.T) {
	eachKind(t, func(t *testing.T, client, server *net.TCPConn) {
		sent := make([]byte, 1<<20)
		rand.Read(sent)
		go func() {
			request, _ := io.ReadAll(server) // ends only by the half-close
			server.Write(request)
			server.Close()
		}()
		client.Write(sent)
		client.CloseWrite()
		if got, err := io.ReadAll(client); err != nil || !bytes.Equal(got, sent) {
			t.Errorf("%d of %d bytes came back: %v", len(got), len(sent), err)
		}
	})
}

func TestResetIsPassedOn(t *testing.T) {
	eachKind(t, func(t *testing.T, client, server *net.TCPConn) {
		Reset(server)
		if _, err := io.ReadAll(client); !neterr.Is(err, syscall.ECONNRESET) {
			t.Errorf("the client got %v, want a reset", err)
		}
	})
}

// TestResetDuringUpload: the client gets no EOF if the server's reset meets a write of the other direction.
func TestResetDuringUpload(t *testing.T) {
	for i := range 300 {
		client, near := pair(t)
		server, far := pair(t)
		go Conns(near, far)
		var upload sync.WaitGroup
		var writeErr error
		upload.Go(func() {
			for writeErr == nil {
				_, writeErr = client.Write(make([]byte, 1000))
			}
		})
		io.CopyN(io.Discard, server, 20_000)
		Reset(server)
		_, readErr := client.Read(make([]byte, 1))
		upload.Wait()
		if !neterr.Is(readErr, syscall.ECONNRESET) && !neterr.Is(writeErr, syscall.ECONNRESET) {
			t.Fatalf("in round %d the client got %v and %v, want a reset", i, readErr, writeErr)
		}
		client.Close()
	}
}
