package traffic

import (
	"context"
	"encoding/json"
	"net"
	"sync"
	"time"
)

// An upload is the result of an upload that the sink has received.
type upload struct {
	id uint64
	Received
}

// A transferServer is the sink's end of transfers. It measures one upload at a time.
type transferServer struct {
	verify  bool
	only    client
	uploads chan upload // holds the latest result until the client asks for it
}

// serve accepts connections until the listener is closed, and closes them when ctx ends.
func (s *transferServer) serve(ctx context.Context, l *net.TCPListener) error {
	var conns sync.WaitGroup
	defer conns.Wait()
	serving, cancel := context.WithCancel(ctx) // it ends later than ctx, maybe after the listener
	defer cancel()
	for {
		conn, err := s.only.accept(l)
		if err != nil {
			return stopped(ctx, err)
		}
		conns.Go(func() {
			defer reset(conn)
			defer onEnd(serving, func() { reset(conn) })()
			for s.execute(serving, conn) {
			}
		})
	}
}

// execute executes one command, and reports whether the connection can carry another.
func (s *transferServer) execute(ctx context.Context, conn net.Conn) bool {
	c, err := readCommand(conn)
	if err != nil || c.Verify && !s.verify {
		return false
	}
	switch c.Kind {
	case commandEcho:
		return c.write(conn) == nil
	case commandDownload:
		c.send(conn)
	case commandUpload:
		if r, err := c.receive(conn); err == nil { // else the client gets no result
			s.keep(upload{c.ID, r})
		}
	case commandResult:
		r, ok := s.result(ctx, c.ID)
		return ok && json.NewEncoder(conn).Encode(r) == nil
	}
	return false
}

// keep stores a result, and discards an earlier unread one.
func (s *transferServer) keep(u upload) {
	for {
		select {
		case s.uploads <- u:
			return
		case <-s.uploads:
		}
	}
}

// result waits for the end of an upload.
func (s *transferServer) result(ctx context.Context, id uint64) (Received, bool) {
	for timeout := time.After(patience); ; {
		select {
		case u := <-s.uploads:
			if u.id == id {
				return u.Received, true
			}
		case <-timeout:
			return Received{}, false
		case <-ctx.Done():
			return Received{}, false
		}
	}
}
