package budget

import (
	"io"
	"sync"
	"syscall"
)

// This file reads from connections into pooled buffers, so that an idle connection holds none.

// Sizes of buffers, in bytes.
const (
	StreamBuffer   = 128 << 10 // two super-packets
	SmallBuffer    = 31 << 9   // with headers, a packet of 16 KiB
	datagramBuffer = 64 << 10
)

var (
	streamBuffers   = sync.Pool{New: func() any { return new(make([]byte, StreamBuffer)) }}
	smallBuffers    = sync.Pool{New: func() any { return new(make([]byte, SmallBuffer)) }}
	datagramBuffers = sync.Pool{New: func() any { return new(make([]byte, datagramBuffer)) }}
)

// A ReadWaiter is a connection that can wait for data without a buffer.
type ReadWaiter interface {
	// WaitRead blocks until Read would not.
	WaitRead()
}

// A LazyReader reads from one connection, for one goroutine. It waits without a buffer if the connection
// is a [ReadWaiter], or a socket of Linux or macOS.
type LazyReader struct {
	conn    io.Reader
	buffers *sync.Pool
	buf     *[]byte // nil after Release

	socket syscall.RawConn // nil: use conn
	try    func(fd uintptr) (done bool)
	n      int   // result of try
	err    error // result of try
}

// LazyStream returns a reader for a TCP connection or another stream.
func LazyStream(c io.Reader) *LazyReader {
	r := &LazyReader{conn: c, buffers: &streamBuffers}
	if socket, ok := c.(LazyTCPSocket); ok {
		r.useSocket(socket)
	}
	return r
}

// SetLarge chooses the buffers of a stream's later reads: of StreamBuffer bytes, the default, or of SmallBuffer.
// It releases the present one.
func (r *LazyReader) SetLarge(large bool) {
	r.Release()
	r.buffers = streamPool(large)
}

func streamPool(large bool) *sync.Pool {
	if large {
		return &streamBuffers
	}
	return &smallBuffers
}

// BorrowBuffer returns a buffer as [LazyReader.SetLarge] chooses it, for a caller that reads by itself.
func BorrowBuffer(large bool) *[]byte { return streamPool(large).Get().(*[]byte) }

// ReturnBuffer takes back a buffer of [BorrowBuffer].
func ReturnBuffer(buf *[]byte) { streamPool(len(*buf) == StreamBuffer).Put(buf) }

// A LazyTCPSocket is a TCP connection of the kernel, such as [net.TCPConn].
type LazyTCPSocket interface {
	syscall.Conn
	SetLinger(seconds int) error
}

// LazyDatagrams returns a reader for a connection whose Read returns one datagram.
func LazyDatagrams(c io.Reader) *LazyReader {
	r := &LazyReader{conn: c, buffers: &datagramBuffers}
	if socket, ok := c.(syscall.Conn); ok {
		r.useSocket(socket)
	}
	return r
}

// Next waits for data, which is valid until the next call of Next or Release. As with [io.Reader],
// a stream may return data together with an error.
func (r *LazyReader) Next() ([]byte, error) {
	r.Release()
	if r.socket != nil {
		return r.readSocket()
	}
	if w, ok := r.conn.(ReadWaiter); ok {
		w.WaitRead()
	}
	r.buf = r.buffers.Get().(*[]byte)
	n, err := r.conn.Read(*r.buf)
	return (*r.buf)[:n], err
}

func (r *LazyReader) readSocket() ([]byte, error) {
	if err := r.socket.Read(r.try); err != nil {
		return nil, err
	}
	switch {
	case r.err != nil:
		return nil, r.err
	case r.n == 0 && r.buffers != &datagramBuffers: // a datagram may be empty
		return nil, io.EOF
	}
	return (*r.buf)[:r.n], nil
}

// Release returns the buffer to its pool. Call it after the last Next.
func (r *LazyReader) Release() {
	if r.buf != nil {
		r.buffers.Put(r.buf)
		r.buf = nil
	}
}
