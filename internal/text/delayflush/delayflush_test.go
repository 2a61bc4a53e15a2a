package delayflush

import (
	"bufio"
	"io"
	"slices"
	"testing"
	"testing/synctest"
)

type writes chan string

func (w writes) Write(p []byte) (int, error) { w <- string(p); return len(p), nil }

func TestLinesShareAWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		out := make(writes, 3)
		buf := bufio.NewWriter(out)
		w := New(buf, buf.Flush)
		io.WriteString(w, "a")
		io.WriteString(w, "b")
		first := <-out
		io.WriteString(w, "c")
		w.Flush()
		close(out)
		if got := []string{first, <-out}; !slices.Equal(got, []string{"ab", "c"}) {
			t.Errorf("wrote %q", got)
		}
	})
}
