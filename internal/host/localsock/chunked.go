package localsock

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http/httputil"
	"sync"
	"syscall"

	"github.com/ovnd/ovnd/internal/host/neterr"
)

// This file lets a reader tell a complete stream from a truncated one, on a connection that cannot be reset, such as a
// Unix socket. Each direction is a sequence of HTTP chunks (RFC 9112 §7.1) without a trailer section. A chunk of size 0
// marks the end of a complete stream.

// ChunkedHeader is set in the answer of a server that has agreed to use chunks.
const ChunkedHeader = "Ovnd-Chunked"

// A ChunkedConn carries a stream in chunks. If it is closed before CloseWrite, or its process ends, the peer's Read fails.
type ChunkedConn struct {
	net.Conn
	in io.Reader

	mu    sync.Mutex // held during a write
	ended bool
}

// NewChunked takes ownership of c. in reads from c, and may have buffered data.
func NewChunked(c net.Conn, in io.Reader) *ChunkedConn {
	return &ChunkedConn{Conn: c, in: httputil.NewChunkedReader(bufio.NewReader(in))}
}

// Read implements [net.Conn]. It returns io.EOF only after the peer's CloseWrite.
func (c *ChunkedConn) Read(b []byte) (int, error) {
	n, err := c.in.Read(b)
	if errors.Is(err, io.ErrUnexpectedEOF) {
		err = neterr.Errno(syscall.ECONNRESET)
	}
	return n, err
}

// Write implements [net.Conn]. After any error, including a timeout, no further write can succeed.
func (c *ChunkedConn) Write(b []byte) (int, error) {
	if len(b) == 0 {
		return 0, nil
	}
	if err := c.send(false, fmt.Appendf(nil, "%x\r\n", len(b)), b, []byte("\r\n")); err != nil {
		return 0, err
	}
	return len(b), nil
}

// CloseWrite tells the peer that the data is complete (half-close).
func (c *ChunkedConn) CloseWrite() error { return c.send(true, []byte("0\r\n")) }

func (c *ChunkedConn) send(last bool, parts ...[]byte) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ended {
		return neterr.Errno(syscall.EPIPE)
	}
	_, err := (*net.Buffers)(&parts).WriteTo(c.Conn)
	c.ended = last || err != nil
	return err
}
