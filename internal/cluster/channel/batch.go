package channel

import (
	"bufio"
	"net"
	"sync"
)

const (
	// batchSize is the most bytes that one read or write of the TCP connection carries.
	batchSize = 128 << 10
	// maxRecordSize is the size of the largest record of TLS 1.3, with its header (RFC 8446, section 5.2).
	maxRecordSize = 5 + 1<<14 + 256
)

// A batchConn carries several TLS records in one read or write. crypto/tls makes a call for each, and on the overlay
// each write becomes a packet of its own.
type batchConn struct {
	net.Conn
	in *bufio.Reader

	mu    sync.Mutex
	out   *bufio.Writer
	corks int // calls of corked that are running
}

func newBatchConn(conn net.Conn) *batchConn {
	return &batchConn{Conn: conn, in: bufio.NewReaderSize(conn, batchSize), out: bufio.NewWriterSize(conn, batchSize)}
}

func (c *batchConn) Read(b []byte) (int, error) { return c.in.Read(b) }

// hasRecord reports whether the next record can be read without waiting.
func (c *batchConn) hasRecord() bool { return c.in.Buffered() >= maxRecordSize }

func (c *batchConn) Write(b []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	n, err := c.out.Write(b)
	if err == nil && c.corks == 0 {
		err = c.out.Flush()
	}
	return n, err
}

// corked sends the writes of f together.
func (c *batchConn) corked(f func()) error {
	c.mu.Lock()
	c.corks++
	c.mu.Unlock()
	f()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.corks--
	return c.out.Flush()
}
