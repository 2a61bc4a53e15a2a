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

// This file tells the orderly end of a stream from a cut one, on a connection that has no reset, such as a Unix
// socket. Each direction is a sequence of HTTP's chunks (RFC 9112 §7.1) without a trailer section. The chunk of size 0
// ends it in good order.

// ChunkedHeader is set in the answer of a server that has agreed to use chunks.
const ChunkedHeader = "Ovnd-Chunked"

// A ChunkedConn carries a stream in chunks. If it is closed before CloseWrite, or its process ends, the peer's Read fails.
type ChunkedConn struct {
	net.Conn
	in io.Reader

	mu    sync.Mutex // held during a write
	ended bool
}

// NewChunked takes c over. in reads from c, and may have buffered data.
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

// Write implements [net.Conn]. After an error, also a timeout, the direction is broken.
func (c *ChunkedConn) Write(b []byte) (int, error) {
	if len(b) == 0 {
		return 0, nil
	}
	if err := c.send(false, fmt.Appendf(nil, "%x\r\n", len(b)), b, []byte("\r\n")); err != nil {
		return 0, err
	}
	return len(b), nil
}

// CloseWrite ends the data for the peer in good order (half-close).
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
