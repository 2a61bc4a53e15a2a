package docker

import (
	"bufio"
	"io"

	"github.com/docker/cli/cli/streams"
	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/internal/text/delayflush"
)

// logBufferSize is the capacity of a pipe.
const logBufferSize = 64 << 10

// bufferLogs buffers the output of a command that prints a log. Docker's commands make a system call for each line.
func (d *dockerCLI) bufferLogs(cmd *cobra.Command) {
	run := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		stdout, stderr := buffered(d.out), buffered(d.err)
		defer stdout.Flush()
		defer stderr.Flush()
		d.out, d.err = streams.NewOut(orderedWriter{stdout, stderr}), streams.NewOut(orderedWriter{stderr, stdout})
		return run(cmd, args)
	}
}

func buffered(w io.Writer) *delayflush.Writer {
	buf := bufio.NewWriterSize(w, logBufferSize)
	return delayflush.New(buf, buf.Flush)
}

// An orderedWriter keeps the order of the lines of two streams, which may go to one terminal.
type orderedWriter struct{ own, other *delayflush.Writer }

func (w orderedWriter) Write(p []byte) (int, error) {
	w.other.Flush()
	return w.own.Write(p)
}
