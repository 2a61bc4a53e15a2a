package logs

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"sync"
	"time"
)

const (
	// followInterval is the time between two reads of a follower.
	followInterval = 50 * time.Millisecond
	// maxEntry limits a line of a log file in bytes. JSON takes up to six bytes for one
	// byte of output.
	maxEntry = 8 * maxLogLine
	// A reader opens newer files, at most maxAhead, so that it can read them even if the
	// writer removes them meanwhile: after every lookEvery lines, and a follower at once.
	lookEvery = 100
	maxAhead  = 16
)

// Options select lines of a log.
type Options struct {
	Stdout, Stderr bool
	Since, Until   time.Time // zero: no bound
	Tail           int       // lines from the end; negative: all
	// Follow waits for more output at the end of the log, until End is closed and all
	// output before that has been read.
	Follow bool
	End    <-chan struct{}
}

// A Line is a line of a task's output with its newline, or a part of a very
// long one.
type Line struct {
	Time   time.Time
	Stream Stream
	Data   []byte // valid until the function that gets the line returns
}

// Read calls each for every line of a task's output, oldest first. See sandbox.ReadLogs.
func Read(ctx context.Context, cfg Config, o Options, each func(Line) error) error {
	r := &logReader{cfg: cfg.withDefaults(), o: o, each: each}
	defer r.close()
	if err := r.seekTail(ctx); err != nil {
		return err
	}
	if o.Follow {
		defer newFiles.watch(r.cfg, func() { _ = r.find() })() // the next poll has the error too
	}
	if err := r.history(ctx); err != nil || !o.Follow {
		return err
	}
	return r.follow(ctx)
}

type logReader struct {
	cfg  Config
	o    Options
	each func(Line) error

	file logFile // being read
	in   *bufio.Reader
	part []byte // of an incomplete line
	data []byte // of the last line

	mu     sync.Mutex
	ahead  []logFile // newer ones, open; the writer may have removed them
	newest int       // number of the newest that was opened
}

// A logFile is an open log file. The zero value is not open.
type logFile struct {
	*os.File
	missing int // number of files before it that were removed unread
}

func (r *logReader) close() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, f := range append(r.ahead, r.file) {
		if f.File != nil {
			_ = f.Close() // only read from
		}
	}
}

// history reads the log up to its current end. The newest file stays open.
func (r *logReader) history(ctx context.Context) error {
	var tail []Line
	take := r.each
	if r.o.Tail == 0 {
		take = func(Line) error { return nil }
	} else if r.o.Tail > 0 {
		take = func(l Line) error {
			l.Data = bytes.Clone(l.Data)
			tail = append(tail, l)
			if len(tail) > r.o.Tail {
				tail = tail[1:]
			}
			return nil
		}
	}
	if err := r.newer(ctx, take); err != nil {
		return err
	}
	for _, l := range tail {
		if err := r.each(l); err != nil {
			return err
		}
	}
	return nil
}

// newer continues with the open file and newer ones. A file is complete when the next
// one exists.
func (r *logReader) newer(ctx context.Context, take func(Line) error) error {
	for {
		if err := r.find(); err != nil {
			return err
		}
		isComplete := r.hasNext()
		if r.file.File != nil {
			if err := r.read(ctx, take); err != nil {
				return err
			}
		}
		if !isComplete && !r.hasNext() {
			return nil
		} else if !isComplete {
			continue // the writer may have added lines between the read and the next file
		}
		r.next()
		if r.file.missing > 0 {
			text := fmt.Sprintf("ovnd: some output is missing here: %d log files were removed before they were read\n", r.file.missing)
			if err := take(Line{Time: time.Now(), Stream: Stderr, Data: []byte(text)}); err != nil {
				return err
			}
		}
	}
}

func (r *logReader) hasNext() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.ahead) > 0
}

// next closes the file that was read, and goes on with the next one.
func (r *logReader) next() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.file.File != nil {
		_ = r.file.Close() // only read from
	}
	r.file, r.ahead = r.ahead[0], r.ahead[1:]
	r.in, r.part = bufio.NewReaderSize(r.file, readSize), nil
}

// look opens the file after the newest one, which usually does not exist.
func (r *logReader) look() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.ahead) < maxAhead {
		_ = r.openLocked(r.newest + 1)
	}
}

// find opens newer files.
func (r *logReader) find() error {
	numbers, err := r.cfg.files()
	if err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, n := range numbers {
		if n <= r.newest || len(r.ahead) >= maxAhead {
			continue
		}
		if err := r.openLocked(n); err != nil && !errors.Is(err, fs.ErrNotExist) { // ErrNotExist: removed because of its age
			return err
		}
	}
	return nil
}

// openLocked opens file n, which is read after the files that are already open.
func (r *logReader) openLocked(n int) error {
	f, err := os.Open(r.cfg.file(n))
	if err != nil {
		return err
	}
	missing := 0
	if r.newest > 0 {
		missing = n - r.newest - 1
	}
	r.ahead, r.newest = append(r.ahead, logFile{f, missing}), n
	return nil
}

// read reads the open file up to its current end. Meanwhile it opens newer files before
// the writer removes them.
func (r *logReader) read(ctx context.Context, take func(Line) error) error {
	for lines := 1; ctx.Err() == nil; lines++ {
		b, err := r.in.ReadSlice('\n')
		r.part = append(r.part, b...)
		switch {
		case errors.Is(err, bufio.ErrBufferFull) && len(r.part) <= maxEntry:
			continue
		case errors.Is(err, io.EOF):
			return nil
		case err != nil && !errors.Is(err, bufio.ErrBufferFull):
			return err
		}
		if lines%lookEvery == 0 {
			r.look()
		}
		line, ok := r.parseWanted(r.part)
		r.part = r.part[:0]
		if !ok {
			continue
		}
		if err := take(line); err != nil {
			return err
		}
	}
	return ctx.Err()
}

// parseWanted parses a line of a log file, if the options select it.
func (r *logReader) parseWanted(entry []byte) (l Line, ok bool) {
	// A follower that resumes skips most of the log, and need not unquote those lines.
	if !r.o.Since.IsZero() {
		if l, _, ok := splitEntry(entry); ok && !r.wanted(l) {
			return Line{}, false
		}
	}
	l, ok = parseEntry(r.data, entry)
	r.data = l.Data
	return l, ok && r.wanted(l)
}

func (r *logReader) wanted(l Line) bool {
	hiddenStdout := l.Stream == Stdout && !r.o.Stdout
	hiddenStderr := l.Stream == Stderr && !r.o.Stderr
	if hiddenStdout || hiddenStderr {
		return false
	}
	tooOld := !r.o.Since.IsZero() && l.Time.Before(r.o.Since)
	tooNew := !r.o.Until.IsZero() && l.Time.After(r.o.Until)
	return !tooOld && !tooNew
}

// follow reads new output until End or ctx ends.
func (r *logReader) follow(ctx context.Context) error {
	tick := time.NewTicker(followInterval)
	defer tick.Stop()
	for {
		ended := false
		select {
		case <-r.o.End:
			ended = true
		case <-ctx.Done():
			return ctx.Err()
		case <-tick.C:
		}
		past := !r.o.Until.IsZero() && time.Now().After(r.o.Until)
		if err := r.newer(ctx, r.each); err != nil || ended || past {
			return err
		}
	}
}
