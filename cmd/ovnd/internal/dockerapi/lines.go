package dockerapi

import (
	"bufio"
	"errors"
	"io"

	"github.com/moby/moby/api/pkg/stdcopy"
	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/internal/text/delayflush"
)

// maxLine is the length in bytes at which a line of a log is split.
const maxLine = 64 << 10

// EachLine calls f for each line of a log, without its end, and closes the log.
func EachLine(log io.ReadCloser, spec *swarm.ContainerSpec, f func(line string) error) error {
	defer log.Close() //nolint:errcheck // it was only read
	text := io.Reader(log)
	if spec == nil || !spec.TTY {
		r, w := io.Pipe()
		defer r.Close() //nolint:errcheck // it cannot fail
		go func() {
			buf := bufio.NewWriterSize(w, maxLine) // each write to the pipe waits for the reader
			out := delayflush.New(buf, buf.Flush)
			_, err := stdcopy.StdCopy(out, out, log)
			out.Flush()
			w.CloseWithError(err)
		}()
		text = r
	}
	lines := bufio.NewReaderSize(text, maxLine)
	for {
		line, _, err := lines.ReadLine()
		if err == nil {
			err = f(string(line))
		}
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
	}
}
