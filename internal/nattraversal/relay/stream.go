package relay

import (
	"context"
	"net"
	"sync"

	"golang.org/x/time/rate"

	"github.com/ovnd/ovnd/internal/udp/sendq"
)

const (
	smallRead = 4 << 10
	largeRead = 64 << 10
)

var (
	largeBuffers = sync.Pool{New: func() any { return new([largeRead]byte) }}
	writeBuffers = sync.Pool{New: func() any { b := make([]byte, 0, sendq.ChunkLen*9/8); return &b }}
)

// stream is the connection below TLS. TLS reads and writes single records; stream turns
// them into few large system calls.
type stream struct {
	net.Conn
	limit *rate.Limiter // of received bytes; may be nil
	ctx   context.Context

	small  [smallRead]byte
	large  *[largeRead]byte // while much arrives
	unread []byte

	mu      sync.Mutex
	batched bool    // writes wait for flush
	written *[]byte // nil: nothing
}

func newStream(nc net.Conn) *stream {
	sendq.LimitUnsent(nc)
	return &stream{Conn: nc}
}

func (s *stream) Read(b []byte) (int, error) {
	if len(s.unread) == 0 {
		if err := s.fill(); err != nil {
			return 0, err
		}
	}
	n := copy(b, s.unread)
	s.unread = s.unread[n:]
	return n, nil
}

// fill reads from the connection. An idle connection holds a small buffer only.
func (s *stream) fill() error {
	buf := s.small[:]
	if s.large != nil {
		buf = s.large[:]
	}
	n, err := s.Conn.Read(buf)
	if n == 0 {
		return err
	}
	s.unread = buf[:n]
	if s.limit != nil {
		if err := s.limit.WaitN(s.ctx, n); err != nil {
			return err
		}
	}
	switch {
	case s.large == nil && n == smallRead:
		s.large = largeBuffers.Get().(*[largeRead]byte)
	case s.large != nil && n < smallRead:
		copy(s.small[:], s.unread)
		s.unread = s.small[:n]
		largeBuffers.Put(s.large)
		s.large = nil
	}
	return nil
}

func (s *stream) Write(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.batched {
		return s.Conn.Write(b)
	}
	if s.written == nil {
		s.written = writeBuffers.Get().(*[]byte)
	}
	*s.written = append(*s.written, b...)
	return len(b), nil
}

// batch makes writes wait for flush from now on.
func (s *stream) batch() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.batched = true
}

func (s *stream) flush() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.written == nil {
		return nil
	}
	_, err := s.Conn.Write(*s.written)
	*s.written = (*s.written)[:0]
	writeBuffers.Put(s.written)
	s.written = nil
	return err
}
