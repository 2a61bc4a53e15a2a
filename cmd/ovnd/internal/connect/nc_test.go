package connect

import (
	"bytes"
	"io"
	"net"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// A server that closes its own direction first still gets all input.
func TestNcFinishesItsInput(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	arrived := make(chan int64, 1)
	go func() {
		var n int64
		if c, err := ln.Accept(); err == nil {
			defer c.Close()
			_ = c.(*net.TCPConn).CloseWrite()
			n, _ = io.Copy(io.Discard, c)
		}
		arrived <- n
	}()
	conn, err := net.DialTCP("tcp", nil, ln.Addr().(*net.TCPAddr))
	if err != nil {
		t.Fatal(err)
	}
	const size = 32 << 20 // more than the sockets buffer
	err = pipe(&cli.CLI{In: io.NopCloser(bytes.NewReader(make([]byte, size))), Out: new(strings.Builder)}, conn)
	conn.Close()
	if n := <-arrived; n != size || err != nil {
		t.Errorf("%d of %d bytes have arrived: %v", n, size, err)
	}
}
