package logs

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"time"
)

const (
	// followInterval is the time between two reads of a follower.
	followInterval = 50 * time.Millisecond
	// maxEntry limits a line of a log file in bytes. JSON takes up to six bytes for one
	// byte of output.
	maxEntry = 8 * maxLogLine
	// After every lookEvery lines a reader opens newer files, at most maxAhead. So it
	// can read them even if the writer removes them meanwhile.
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
	if err := r.history(ctx); err != nil || !o.Follow {
		return err
	}
	return r.follow(ctx)
}

type logReader struct {
	cfg  Config
	o    Options
	each func(Line) error

	file   logFile   // being read
	ahead  []logFile // newer ones, open; the writer may have removed them
	newest int       // number of the newest that was opened
	in     *bufio.Reader
	part   []byte // of an incomplete line
}

// A logFile is an open log file. The zero value is not open.
type logFile struct {
	*os.File
	missing int // number of files before it that were removed unread
}

func (r *logReader) close() {
	for _, f := range append(r.ahead, r.file) {
		if f.File != nil {
			_ = f.Close() // only read from
		}
	}
}

// history reads the log up to its current end. The newest file stays open.
func (r *logReader) history(ctx context.Context) error {
	if err := r.seekTail(ctx); err != nil {
		return err
	}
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
		if r.file.File != nil {
			if err := r.read(ctx, take); err != nil {
				return err
			}
		}
		if len(r.ahead) == 0 {
			return nil
		}
		if r.file.File != nil {
			_ = r.file.Close() // only read from
		}
		r.file, r.ahead = r.ahead[0], r.ahead[1:]
		r.in, r.part = bufio.NewReader(r.file), nil
		if r.file.missing > 0 {
			text := fmt.Sprintf("ovnd: some output is missing here: %d log files were removed before they were read\n", r.file.missing)
			if err := take(Line{Time: time.Now(), Stream: Stderr, Data: []byte(text)}); err != nil {
				return err
			}
		}
	}
}

// find opens newer files.
func (r *logReader) find() error {
	numbers, err := r.cfg.files()
	if err != nil {
		return err
	}
	for _, n := range numbers {
		if n <= r.newest || len(r.ahead) >= maxAhead {
			continue
		}
		if err := r.open(n); err != nil && !errors.Is(err, fs.ErrNotExist) { // ErrNotExist: removed because of its age
			return err
		}
	}
	return nil
}

// open opens file n, which is read after the files that are already open.
func (r *logReader) open(n int) error {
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
		if lines%lookEvery == 0 && len(r.ahead) < maxAhead {
			_ = r.open(r.newest + 1) // usually it does not exist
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
	// A follower that resumes skips most of the log. The time comes last, and is much quicker to parse than the entry.
	if rest, ok := bytes.CutSuffix(entry, []byte("\"}\n")); ok && !r.o.Since.IsZero() {
		var at time.Time
		if at.UnmarshalText(rest[bytes.LastIndexByte(rest, '"')+1:]) == nil && at.Before(r.o.Since) {
			return Line{}, false
		}
	}
	l, ok = parseEntry(entry)
	return l, ok && r.wanted(l)
}

// parseEntry parses a line of a log file. ok is false for an incomplete line, which a
// killed writer leaves.
func parseEntry(b []byte) (l Line, ok bool) {
	var e logEntry
	if err := json.Unmarshal(b, &e); err != nil {
		return Line{}, false
	}
	l = Line{Time: e.Time, Stream: Stdout, Data: []byte(e.Log)}
	if e.Stream == streamNames[Stderr] {
		l.Stream = Stderr
	}
	return l, true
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
