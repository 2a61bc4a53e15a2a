package apiserver

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"syscall"
	"time"

	"github.com/moby/moby/api/pkg/stdcopy"
	mobytypes "github.com/moby/moby/api/types"
	"github.com/moby/moby/client/pkg/versions"
	"github.com/moby/moby/v2/daemon/server/httputils"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/cluster/channel"
)

const (
	// goneInterval is how often to check whether a client whose input has ended is
	// still connected. Only poll(2) distinguishes a client that waits for output from
	// one that has disconnected.
	goneInterval = time.Second
	// lingerTime is how long to wait for the client to close its side after the last
	// output.
	lingerTime = 2 * time.Second
	// answerTimeout is how long to wait for a client to read the response's header. The
	// check runs every answerInterval.
	answerTimeout  = 200 * time.Millisecond
	answerInterval = time.Millisecond
)

// streamChunk is the most bytes that one read of a command's streams takes.
const streamChunk = 128 << 10

// copyStream is [io.Copy] for a command's streams. The readers of net/http would pass on 4 KiB at a time, and each
// write wakes another process.
func copyStream(to io.Writer, from io.Reader) error {
	_, err := io.CopyBuffer(struct{ io.Writer }{to}, struct{ io.Reader }{from}, make([]byte, streamChunk))
	return err
}

// A hijacked connection carries a container's streams instead of HTTP messages.
type hijacked struct {
	net.Conn
	in io.Reader // starts with data that the HTTP server has buffered
}

// hijack takes over the request's connection and sends the response's header: status
// 101 for a client that requested an upgrade, 200 for an older one. If it fails the
// handler can still respond; otherwise it must not write to w.
func hijack(ctx context.Context, w http.ResponseWriter, r *http.Request, multiplexed bool) (*hijacked, error) {
	conn, buffered, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return nil, fmt.Errorf("cannot take over the connection: %w", err)
	}
	answer := "HTTP/1.1 200 OK\r\nContent-Type: " + mobytypes.MediaTypeRawStream + "\r\n"
	if _, ok := r.Header["Upgrade"]; ok {
		answer = "HTTP/1.1 101 UPGRADED\r\nContent-Type: " + streamType(ctx, multiplexed) + "\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n"
	}
	_, _ = io.WriteString(conn, answer) // the next write fails too
	_ = w.Header().WriteSubset(conn, map[string]bool{"Content-Type": true})
	_, _ = io.WriteString(conn, "\r\n")
	h := &hijacked{conn, buffered.Reader}
	h.awaitRead(ctx)
	return h, nil
}

// awaitRead waits, for at most answerTimeout, until the client has read the response's
// header. Some clients, docker-py among them, read the header through a buffer and then
// continue on the socket. They would lose output that arrived together with the header.
func (h *hijacked) awaitRead(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, answerTimeout)
	defer cancel()
	for h.unread() > 0 {
		if !backoff.Sleep(ctx, answerInterval) {
			return
		}
	}
}

// unread returns the number of written bytes that a unix socket's client has not read,
// or that a TCP client's kernel has not acknowledged (SIOCOUTQ).
func (h *hijacked) unread() (n int) {
	_ = h.control(func(fd int) { n, _ = unix.IoctlGetInt(fd, unix.SIOCOUTQ) }) // 0: no need to wait
	return n
}

// control calls f with the connection's file descriptor, if it has one.
func (h *hijacked) control(f func(fd int)) error {
	c, ok := h.Conn.(syscall.Conn)
	if !ok {
		return nil
	}
	raw, err := c.SyscallConn()
	if err != nil {
		return err
	}
	return raw.Control(func(fd uintptr) { f(int(fd)) })
}

// streamType returns the content type of a container's output. Clients before API
// version 1.42 know only that of raw streams.
func streamType(ctx context.Context, multiplexed bool) string {
	if multiplexed && versions.GreaterThanOrEqualTo(httputils.VersionFromContext(ctx), "1.42") {
		return mobytypes.MediaTypeMultiplexedStream
	}
	return mobytypes.MediaTypeRawStream
}

// finish ends the output and waits, for at most lingerTime, until the client closes its
// side. Closing at once with unread input would reset the connection, and the client
// could lose output. reader must be closed when no other goroutine reads from the
// connection.
func (h *hijacked) finish(reader <-chan struct{}) {
	if c, ok := h.Conn.(interface{ CloseWrite() error }); ok {
		_ = c.CloseWrite() // it fails if the client has disconnected
	}
	_ = h.SetReadDeadline(time.Now().Add(lingerTime))
	<-reader
	_ = h.Close() // it fails if the client has disconnected
}

// waitGone returns true when the client has disconnected, and false if ctx ends first.
func (h *hijacked) waitGone(ctx context.Context) bool {
	for !h.gone() {
		if !backoff.Sleep(ctx, goneInterval) {
			return false
		}
	}
	return true
}

// gone reports whether the client has closed both directions.
func (h *hijacked) gone() bool {
	if c, ok := h.Conn.(*channel.Conn); ok {
		return c.Gone()
	}
	hungUp := false
	err := h.control(func(fd int) {
		fds := []unix.PollFd{{Fd: int32(fd)}}
		n, err := unix.Poll(fds, 0)
		hungUp = err == nil && n > 0 && fds[0].Revents&(unix.POLLHUP|unix.POLLERR) != 0
	})
	return err != nil || hungUp
}

// A multiplexer puts several streams onto one connection, in the frames that stdcopy
// reads: the stream's number, three zero bytes, the length of the data as a 32-bit
// big-endian number, the data.
type multiplexer struct {
	mu  sync.Mutex
	w   io.Writer
	buf []byte
}

// frame writes one frame with one call of Write.
func (m *multiplexer) frame(stream stdcopy.StdType, data []byte) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.buf = append(m.buf[:0], byte(stream), 0, 0, 0)
	m.buf = binary.BigEndian.AppendUint32(m.buf, uint32(len(data)))
	m.buf = append(m.buf, data...)
	_, err := m.w.Write(m.buf)
	return err
}

// stream returns a writer for one of the streams.
func (m *multiplexer) stream(t stdcopy.StdType) io.Writer { return streamWriter{m, t} }

type streamWriter struct {
	m      *multiplexer
	stream stdcopy.StdType
}

func (w streamWriter) Write(p []byte) (int, error) {
	if err := w.m.frame(w.stream, p); err != nil {
		return 0, err
	}
	return len(p), nil
}

// outputs returns writers for stdout and stderr to a client. If multiplexed they write
// frames, otherwise both are w.
func outputs(w io.Writer, multiplexed bool) (stdout, stderr io.Writer) {
	if !multiplexed {
		return w, w
	}
	m := &multiplexer{w: w}
	return m.stream(stdcopy.Stdout), m.stream(stdcopy.Stderr)
}
