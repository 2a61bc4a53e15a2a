package dockerapi

import (
	"bufio"
	"errors"
	"io"

	"github.com/moby/moby/api/pkg/stdcopy"
	"github.com/moby/moby/api/types/swarm"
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
			_, err := stdcopy.StdCopy(w, w, log)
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
