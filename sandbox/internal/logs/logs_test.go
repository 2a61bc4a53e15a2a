package logs

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// beginLog returns the writer of a new log, and the configuration for reading it.
func beginLog(t *testing.T, cfg Config) (Config, *Writer) {
	t.Helper()
	cfg.Path = filepath.Join(t.TempDir(), "log")
	dir, err := OpenDir(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { dir.Close() })
	w, err := NewWriter(cfg, dir)
	if err != nil {
		t.Fatal(err)
	}
	return cfg, w
}

// A follower gets every line once and in order, however fast files are replaced. A
// reader that comes later gets the lines that still exist.
func TestLogRotation(t *testing.T) {
	cfg, w := beginLog(t, Config{MaxSize: 2000, MaxFiles: 3})
	const lines = 500
	end := make(chan struct{})
	var next atomic.Int64
	done := make(chan error, 1)
	go func() {
		done <- Read(context.Background(), cfg, Options{Stdout: true, Tail: -1, Follow: true, End: end}, func(l Line) error {
			if want := fmt.Sprintf("line %d\n", next.Load()); string(l.Data) != want {
				return fmt.Errorf("followed %q, want %q", l.Data, want)
			}
			next.Add(1)
			return nil
		})
	}()
	for i := range lines {
		for int64(i)-next.Load() > 30 && len(done) == 0 {
			time.Sleep(time.Millisecond) // three files have more than twice as many
		}
		w.write(fmt.Appendf(nil, "line %d\n", i), Stdout)
	}
	close(end)
	if err := <-done; err != nil || next.Load() != lines {
		t.Errorf("followed %d of %d lines, error %v", next.Load(), lines, err)
	}
	kept := readTestLog(t, cfg, Options{Stdout: true, Tail: -1})
	if n := strings.Count(kept, "\n"); n == 0 || n > 3*2000/60 || !strings.HasSuffix(kept, fmt.Sprintf("line %d\n", lines-1)) {
		t.Errorf("%d of %d lines are kept:\n%s", n, lines, kept)
	}
	if got := readTestLog(t, cfg, Options{Stdout: true, Tail: 2}); got != "1:line 498\n1:line 499\n" {
		t.Errorf("the last two lines:\n%s", got)
	}
	stop := errors.New("enough")
	if err := Read(t.Context(), cfg, Options{Stdout: true, Tail: -1}, func(Line) error { return stop }); !errors.Is(err, stop) {
		t.Errorf("got %v, want the reader's own error", err)
	}
	if err := Remove(cfg); err != nil {
		t.Error(err)
	}
	if left, _ := filepath.Glob(cfg.Path + "*"); len(left) > 0 {
		t.Errorf("left behind: %v", left)
	}
}

// TestFastLog: a follower that is slower than the writer still gets the lines that the
// writer removes. One that has stopped reading is told what it missed.
func TestFastLog(t *testing.T) {
	const lines = 2000 // some ten files
	for _, stands := range []bool{false, true} {
		cfg, w := beginLog(t, Config{MaxSize: 2000 * 8, MaxFiles: 1})
		end := make(chan struct{})
		write := func(from, to int) {
			for i := from; i < to; i++ {
				w.write(fmt.Appendf(nil, "line %d\n", i), Stdout)
			}
		}
		write(0, 10)
		seen, missing := 0, 0
		err := Read(t.Context(), cfg, Options{Stdout: true, Tail: -1, Follow: true, End: end}, func(l Line) error {
			switch {
			case l.Stream == Stderr:
				missing++
				return nil
			case seen == 0 && stands:
				write(10, lines)
			case 2*seen < lines-10 && !stands:
				write(10+2*seen, 12+2*seen)
			}
			seen++
			if string(l.Data) == fmt.Sprintf("line %d\n", lines-1) {
				close(end)
			}
			return nil
		})
		if err != nil || (seen == lines) == stands || (missing > 0) != stands {
			t.Errorf("stands still %t: %d of %d lines, told %d times that some are missing, %v", stands, seen, lines, missing, err)
		}
	}
}

func TestLogBounds(t *testing.T) {
	cfg, w := beginLog(t, Config{})
	w.write([]byte("one\n"), Stdout)
	between := time.Now()
	w.write([]byte("two\n"), Stderr)
	w.write(bytes.Repeat([]byte("\x01"), maxLogLine), Stdout)
	all := Options{Stdout: true, Stderr: true, Tail: -1}
	before, after := all, all
	before.Until, after.Since = between, between
	before.Follow = true // ends nevertheless
	if got := readTestLog(t, cfg, before); got != "1:one\n" {
		t.Errorf("until then: %q", got)
	}
	if got := readTestLog(t, cfg, after); got != "2:two\n1:"+strings.Repeat("\x01", maxLogLine) {
		t.Errorf("since then: %.100q", got)
	}
}

// FuzzParseEntry passes random data from the disk to the reader of a log.
func FuzzParseEntry(f *testing.F) {
	f.Add([]byte(`{"log":"x\n","stream":"stderr","time":"2026-01-02T03:04:05.6Z"}`))
	f.Add([]byte(`{"log":"x`))
	f.Fuzz(func(t *testing.T, b []byte) {
		l, ok := parseEntry(b)
		if ok && l.Stream != Stdout && l.Stream != Stderr {
			t.Fatalf("stream %d", l.Stream)
		}
	})
}

func readTestLog(t *testing.T, cfg Config, o Options) string {
	t.Helper()
	var b strings.Builder
	if err := Read(t.Context(), cfg, o, func(l Line) error {
		fmt.Fprintf(&b, "%d:%s", l.Stream, l.Data)
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	return b.String()
}
