package proxy

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"time"

	"github.com/ovnd/ovnd/internal/tcp/splice"
)

// A relay carries one request to its server and the response back. Both directions run at once, and
// each end sees the bytes, half-closes and resets of the other, as on a direct connection.
type relay struct {
	client *client
	req    *httpRequest
	far    net.Conn
	in     *bufio.Reader // of far

	sent      chan struct{} // closed when the request's body has been read
	sendErr   error         // valid once sent is closed
	uploading chan struct{} // closed when upload has returned
}

// startRelay starts to send a request. The caller must call respond and then finish or tunnel.
func startRelay(c *client, req *httpRequest, far net.Conn) *relay {
	r := &relay{client: c, req: req, far: far, in: bufio.NewReader(far), sent: make(chan struct{}), uploading: make(chan struct{})}
	go r.upload()
	return r
}

// upload sends the request, and then tells the server if the client closes or fails.
func (r *relay) upload() {
	defer close(r.uploading)
	out := &lossyWriter{to: r.far}
	_, _ = out.Write(r.req.forServer())
	err := copyBody(out, r.client.in, r.req.TransferEncoding, r.req.ContentLength)
	r.sendErr = err
	close(r.sent)
	if err == nil {
		_, err = r.client.in.Peek(1)
	}
	switch {
	case err == nil, errors.Is(err, os.ErrDeadlineExceeded): // the next request, or finish
	case errors.Is(err, io.EOF):
		splice.CloseWrite(r.far)
	default:
		splice.Reset(r.far)
	}
}

// A lossyWriter discards everything after its first error. A server may respond and close before it has
// read a body. If the rest were left unread, the client would get a reset instead of the response.
type lossyWriter struct {
	to  io.Writer
	err error
}

func (w *lossyWriter) Write(b []byte) (int, error) {
	if w.err == nil {
		_, w.err = w.to.Write(b)
	}
	return len(b), nil
}

// errNoResponse is wrapped by errors after which the client still waits for a final response.
var errNoResponse = errors.New("the server has sent no HTTP response")

// respond passes interim responses and the final one to the client, and returns the latter.
func (r *relay) respond() (*http.Response, error) {
	for {
		resp, head, err := readResponseHead(r.in, r.req)
		if err != nil {
			return nil, fmt.Errorf("%s: %w: %w", r.req.Host, errNoResponse, err)
		}
		if _, err := r.client.Write(head); err != nil {
			return nil, err
		}
		if resp.StatusCode < http.StatusOK && resp.StatusCode != http.StatusSwitchingProtocols {
			continue
		}
		if !hasBody(resp) {
			return resp, nil
		}
		return resp, copyBody(r.client.Conn, r.in, resp.TransferEncoding, resp.ContentLength)
	}
}

// hasBody reports whether a body follows the head of a response, whatever its fields say (RFC 9112 §6.3).
func hasBody(resp *http.Response) bool {
	return resp.Request.Method != http.MethodHead && resp.StatusCode >= http.StatusOK &&
		resp.StatusCode != http.StatusNoContent && resp.StatusCode != http.StatusNotModified
}

// finish ends the upload, which has idleTimeout to complete. It reports whether the whole request was read.
func (r *relay) finish() bool {
	limit := time.Now().Add(idleTimeout)
	_, _ = r.client.SetReadDeadline(limit), r.far.SetWriteDeadline(limit) // they fail only after a close
	<-r.sent
	_ = r.client.SetReadDeadline(time.Now())
	<-r.uploading
	return r.sendErr == nil
}

// tunnel is finish for status 101: it also carries the protocol that follows.
func (r *relay) tunnel() {
	if !r.finish() {
		splice.Reset(r.client.Conn)
		splice.Reset(r.far)
		return
	}
	_ = r.far.SetWriteDeadline(time.Time{})
	early, _ := r.in.Peek(r.in.Buffered())
	r.client.carry(early, r.far)
}
