package logs

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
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
	const lines = 4000 // more than maxAhead files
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

// TestFollowerKeepsUpWithRotation: a follower that waits for its client still opens each new file.
func TestFollowerKeepsUpWithRotation(t *testing.T) {
	cfg, w := beginLog(t, Config{MaxSize: 1, MaxFiles: 1})
	w.write([]byte("0\n"), Stdout)
	end, got := make(chan struct{}), ""
	err := Read(t.Context(), cfg, Options{Stdout: true, Tail: -1, Follow: true, End: end}, func(l Line) error {
		if got += string(l.Data); got != "0\n" {
			return nil
		}
		for i := 1; i < 4; i++ {
			w.write(fmt.Appendf(nil, "%d\n", i), Stdout)
			eventually.True(t, "the follower opens the new file", func() bool { return timesOpen(cfg.file(i+1)) == 2 })
		}
		close(end)
		return nil
	})
	if err != nil || got != "0\n1\n2\n3\n" {
		t.Errorf("followed %q: %v", got, err)
	}
}

// timesOpen returns the number of this process's descriptors for a file.
func timesOpen(path string) (n int) {
	links, _ := filepath.Glob("/proc/self/fd/*")
	for _, link := range links {
		if target, _ := os.Readlink(link); target == path {
			n++
		}
	}
	return n
}

// TestCaptureKeepsLines: reads that end within a line do not split it, and no file exceeds its size.
func TestCaptureKeepsLines(t *testing.T) {
	cfg, w := beginLog(t, Config{MaxSize: 100_000, MaxFiles: 100})
	var output, want []byte
	for _, size := range slices.Repeat([]int{0, 79, 5000, maxLogLine - 1, maxLogLine, 5*maxLogLine + 7}, 5) {
		line := append(bytes.Repeat([]byte("x"), size), '\n')
		output = append(output, line...)
		for part := range slices.Chunk(line, maxLogLine) {
			want = fmt.Appendf(want, "1:%s", part)
		}
	}
	from, to, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	w.Capture(from, Stdout)
	for part := range slices.Chunk(append(output, "no newline"...), 7777) {
		to.Write(part)
	}
	to.Close()
	w.readers.Wait()
	if got := readTestLog(t, cfg, Options{Stdout: true, Tail: -1}); got != string(want)+"1:no newline" {
		t.Errorf("the log has other lines: %d bytes, want %d", len(got), len(want)+len("1:no newline"))
	}
	files, _ := filepath.Glob(cfg.Path + ".*")
	for _, name := range files {
		if data, _ := os.ReadFile(name); int64(len(data)) > cfg.MaxSize {
			t.Errorf("%s has %d bytes", name, len(data))
		}
	}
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
