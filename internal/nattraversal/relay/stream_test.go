package relay

import (
	"bytes"
	"context"
	"io"
	"net"
	"slices"
	"testing"

	"golang.org/x/time/rate"
)

// A countedConn has a buffer in place of a socket, and counts the system calls.
type countedConn struct {
	net.Conn
	data  bytes.Buffer
	calls int
}

func (c *countedConn) Read(b []byte) (int, error)  { c.calls++; return c.data.Read(b) }
func (c *countedConn) Write(b []byte) (int, error) { c.calls++; return c.data.Write(b) }

func TestStreamMakesFewCalls(t *testing.T) {
	c := new(countedConn)
	s := newStream(c)
	s.batch()
	want := append(make([]byte, smallRead+largeRead), "end"...)
	for range 2 {
		for record := range slices.Chunk(want, 1000) {
			s.Write(record)
		}
		s.flush()
		s.flush()
		if got, _ := io.ReadAll(s); !bytes.Equal(got, want) || c.calls != 5 || s.large != nil {
			t.Errorf("%d of %d bytes in %d calls, want one write and four reads; it keeps the large buffer: %t", len(got), len(want), c.calls, s.large != nil)
		}
		c.calls = 0
	}
}

func TestLimitedStreamEndsWithTheRelay(t *testing.T) {
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	s := &stream{Conn: new(countedConn), ctx: ended, limit: rate.NewLimiter(1, 1)}
	s.Write([]byte{1})
	if _, err := s.Read(make([]byte, 1)); err != context.Canceled {
		t.Errorf("error %v", err)
	}
}
