package main

import (
	"io"
	"os"

	"github.com/docker/cli/cli/streams"

	"github.com/ovnd/ovnd/cmd/ovnd/top"
)

// A stickyWriter remembers the first write error, so that callers need not check every
// line that they print.
type stickyWriter struct {
	w   io.Writer
	err error
}

func (s *stickyWriter) Write(p []byte) (int, error) {
	n, err := s.w.Write(p)
	if s.err == nil {
		s.err = err
	}
	return n, err
}

// underlying returns the writer behind a stickyWriter, which may be a file.
func underlying(w io.Writer) io.Writer {
	if s, ok := w.(*stickyWriter); ok {
		return s.w
	}
	return w
}

// outStream detects a terminal by its file; anything else is written through w.
func outStream(w io.Writer) *streams.Out {
	if f, ok := underlying(w).(*os.File); ok {
		if out := streams.NewOut(f); out.IsTerminal() {
			return out
		}
	}
	return streams.NewOut(w)
}

// terminalFile returns the terminal behind a stream, or nil.
func terminalFile(stream any) *os.File {
	if s, ok := stream.(*stickyWriter); ok {
		stream = s.w
	}
	if f, ok := stream.(*os.File); ok && top.IsTerminal(f) {
		return f
	}
	return nil
}

// pipe copies standard input and output until the far end closes the connection.
func (c *cli) pipe(conn io.ReadWriter) error {
	go func() {
		// The process ends when the far end does: reading a terminal may never end.
		_, err := io.Copy(conn, c.in)
		if half, ok := conn.(interface{ CloseWrite() error }); ok && err == nil {
			_ = half.CloseWrite() // an error means that the connection is closed
		}
	}()
	_, err := io.Copy(c.out, conn)
	return err
}
