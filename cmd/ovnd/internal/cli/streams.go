package cli

import (
	"io"
	"os"

	"github.com/docker/cli/cli/streams"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/top"
	"github.com/ovnd/ovnd/internal/text/printable"
)

// A StickyWriter remembers the first write error, so that callers need not check every
// line that they print.
type StickyWriter struct {
	W   io.Writer
	Err error
}

func (s *StickyWriter) Write(p []byte) (int, error) {
	n, err := s.W.Write(p)
	if s.Err == nil {
		s.Err = err
	}
	return n, err
}

// Underlying returns the writer behind a StickyWriter or a printable.Writer, which may be a file.
func Underlying(w io.Writer) io.Writer {
	switch w := w.(type) {
	case *StickyWriter:
		return w.W
	case printable.Writer:
		return w.W
	}
	return w
}

// OutStream detects a terminal by its file; anything else is written through w.
func OutStream(w io.Writer) *streams.Out {
	if f, ok := Underlying(w).(*os.File); ok {
		if out := streams.NewOut(f); out.IsTerminal() {
			return out
		}
	}
	return streams.NewOut(w)
}

// TerminalFile returns the terminal behind a stream, or nil.
func TerminalFile(stream any) *os.File {
	if s, ok := stream.(*StickyWriter); ok {
		stream = s.W
	}
	if f, ok := stream.(*os.File); ok && top.IsTerminal(f) {
		return f
	}
	return nil
}

// Pipe copies standard input and output until the far end closes the connection.
func (c *CLI) Pipe(conn io.ReadWriter) error {
	go func() {
		// The process ends when the far end does: reading a terminal may never end.
		_, err := io.Copy(conn, c.In)
		if half, ok := conn.(interface{ CloseWrite() error }); ok && err == nil {
			_ = half.CloseWrite() // an error means that the connection is closed
		}
	}()
	_, err := io.Copy(c.Out, conn)
	return err
}
