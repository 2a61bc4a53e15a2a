package stall

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// A stalledLog takes nothing until its disk is back.
type stalledLog struct {
	back chan struct{}
	text strings.Builder
}

func (l *stalledLog) Write(p []byte) (int, error) {
	<-l.back
	return l.text.Write(p)
}

// Only the first line waits for a stalled log. Later ones arrive in order, and the log says where some are missing.
func TestWriterOnStalledDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log, began := &stalledLog{back: make(chan struct{})}, time.Now()
		w, long := &Writer{W: log}, strings.Repeat("x", maxPending)
		for _, line := range []string{"first\n", "second\n", long, "lost\n"} {
			w.Write([]byte(line))
		}
		if took := time.Since(began); took != Patience {
			t.Errorf("the lines have taken %v", took)
		}
		close(log.back)
		synctest.Wait()
		if _, err := w.Write([]byte("last\n")); err != nil {
			t.Fatal(err)
		}
		const want = "first\nsecond\nLONGsome lines are missing here, because the log's disk has stalled\nlast\n"
		if got := strings.Replace(log.text.String(), long, "LONG", 1); got != want {
			t.Errorf("the log has %.200q", got)
		}
	})
}
