package logs

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// maxLogLine is the maximum length of a log entry. Longer lines are split, as in
	// Docker.
	maxLogLine = 16 << 10
	// readSize is the capacity of a pipe, and writeSize the size at which entries go to the file before the end of a read.
	readSize  = 64 << 10
	writeSize = 256 << 10
	// flushTimeout is how long the log waits for the end of the pipes after the last
	// process has ended.
	flushTimeout = time.Second

	defaultLogSize  = 8 << 20
	defaultLogFiles = 2
)

// A Config configures the files for a task's output. They have a limited size and
// ascending numbers. No file is ever renamed, so that a reader in another process can
// follow from one to the next.
type Config struct {
	Path     string // the files' names add .1, .2 and so on
	MaxSize  int64  // of each, in bytes; 0: 8 MiB
	MaxFiles int    // the newest are kept; 0: 2
}

func (c Config) withDefaults() Config {
	if c.MaxSize <= 0 {
		c.MaxSize = defaultLogSize
	}
	if c.MaxFiles <= 0 {
		c.MaxFiles = defaultLogFiles
	}
	return c
}

// file returns the name of file n.
func (c Config) file(n int) string { return c.Path + "." + strconv.Itoa(n) }

// files returns the numbers of the existing files, oldest first.
func (c Config) files() ([]int, error) {
	entries, err := os.ReadDir(filepath.Dir(c.Path))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("log of the task: %w", err)
	}
	names := make([]string, len(entries))
	for i, e := range entries {
		names[i] = e.Name()
	}
	return c.numbers(names), nil
}

// numbers returns the numbers of the log's files among names, oldest first.
func (c Config) numbers(names []string) (numbers []int) {
	for _, name := range names {
		suffix, ok := strings.CutPrefix(name, filepath.Base(c.Path)+".")
		if n, err := strconv.Atoi(suffix); ok && err == nil && n > 0 {
			numbers = append(numbers, n)
		}
	}
	slices.Sort(numbers)
	return numbers
}

// Remove removes the log of a task.
func Remove(c Config) error {
	numbers, err := c.files()
	if err != nil {
		return err
	}
	var errs []error
	for _, n := range numbers {
		if err := os.Remove(c.file(n)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// A Stream is an output stream of a process.
type Stream uint8

// The streams have the numbers of their descriptors.
const (
	Stdout Stream = 1
	Stderr Stream = 2
)

// A Writer writes the log in the shim.
type Writer struct {
	cfg     Config
	dir     *os.File // the directory, which may have no name in the sandbox
	readers sync.WaitGroup
	kept    []io.Closer
	Console *Console // nil: none

	mu     sync.Mutex
	file   *os.File // nil if it could not be made: output is lost until it can
	number int      // of file
	size   int64
	torn   bool   // the last entry was written only in part
	batch  []byte // entries for file; empty between calls of write
}

// NewWriter starts a log, or continues the log of an earlier run of the command. It
// takes over dir.
func NewWriter(cfg Config, dir *os.File) (*Writer, error) {
	w := &Writer{cfg: cfg.withDefaults(), dir: dir}
	names, err := dir.Readdirnames(-1)
	if err != nil {
		return nil, fmt.Errorf("log of the task: %w", err)
	}
	if numbers := w.cfg.numbers(names); len(numbers) > 0 {
		w.number = numbers[len(numbers)-1]
		return w, w.reopenLocked()
	}
	return w, w.nextFileLocked()
}

// reopenLocked opens the newest file again.
func (w *Writer) reopenLocked() error {
	name := filepath.Base(w.cfg.file(w.number))
	fd, err := unix.Openat(int(w.dir.Fd()), name, unix.O_APPEND|unix.O_WRONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("log of the task: %w", &fs.PathError{Op: "open", Path: name, Err: err})
	}
	w.file = os.NewFile(uintptr(fd), name)
	st, err := w.file.Stat()
	if err != nil {
		return fmt.Errorf("log of the task: %w", err)
	}
	w.size = st.Size()
	return nil
}

// OpenDir opens the directory of the log.
func OpenDir(cfg Config) (*os.File, error) {
	f, err := os.Open(filepath.Dir(cfg.Path))
	if err != nil {
		return nil, fmt.Errorf("log of the task: %w", err)
	}
	return f, nil
}

// nextFileLocked starts a new file, and removes the oldest if there are too many.
func (w *Writer) nextFileLocked() error {
	name := filepath.Base(w.cfg.file(w.number + 1))
	fd, err := unix.Openat(int(w.dir.Fd()), name, unix.O_CREAT|unix.O_EXCL|unix.O_APPEND|unix.O_WRONLY|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return fmt.Errorf("log of the task: %w", &fs.PathError{Op: "open", Path: name, Err: err})
	}
	w.number++
	w.file, w.size = os.NewFile(uintptr(fd), name), 0
	if old := w.number - w.cfg.MaxFiles; old > 0 {
		_ = unix.Unlinkat(int(w.dir.Fd()), filepath.Base(w.cfg.file(old)), 0) // a reader may still have it open
	}
	return nil
}

// Capture copies r to the log until r ends, and closes it.
func (w *Writer) Capture(r *os.File, s Stream) {
	w.readers.Go(func() {
		defer func() { _ = r.Close() }()
		defer w.Console.End(s)
		in, buf := w.Console.tee(r, s), make([]byte, readSize)
		for kept := 0; ; {
			n, err := in.Read(buf[kept:])
			data := buf[:kept+n]
			if err != nil { // EOF, or EIO of a terminal without a process
				w.write(data, s)
				return
			}
			end := len(data) - (len(data)-bytes.LastIndexByte(data, '\n')-1)%maxLogLine // before an incomplete entry
			w.write(data[:end], s)
			kept = copy(buf, data[end:])
		}
	})
}

// write logs lines, with as few system calls as possible.
func (w *Writer) write(data []byte, s Stream) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for line := range bytes.Lines(data) {
		for part := range slices.Chunk(line, maxLogLine) {
			w.addLocked(Line{Time: time.Now(), Stream: s, Data: part})
		}
	}
	w.flushLocked(len(w.batch))
}

// addLocked adds an entry to the batch. If the file has no room for it, it begins the batch for the next file.
func (w *Writer) addLocked(l Line) {
	before := len(w.batch)
	w.batch = appendEntry(w.batch, l)
	if w.size+int64(before) > 0 && w.size+int64(len(w.batch)) > w.cfg.MaxSize {
		w.flushLocked(before)
		if w.file != nil {
			_ = w.file.Close() // was only appended to
		}
		w.file, w.size = nil, 0
	}
	if len(w.batch) >= writeSize {
		w.flushLocked(len(w.batch))
	}
}

// flushLocked moves the first n bytes of the batch to the file. A full disk must not stop the task, so it may drop them.
func (w *Writer) flushLocked(n int) {
	b := w.batch[:n]
	defer func() { w.batch = append(w.batch[:0], w.batch[n:]...) }()
	if n == 0 || w.file == nil && w.nextFileLocked() != nil {
		return // no space, or no descriptor: the next batch tries again
	}
	if w.torn {
		b = append([]byte{'\n'}, b...) // or the first entry would be lost with the torn one
	}
	if written, _ := w.file.Write(b); written > 0 {
		w.size += int64(written)
		w.torn = b[written-1] != '\n'
	}
}

// Keep closes files together with the log.
func (w *Writer) Keep(files []io.Closer) { w.kept = append(w.kept, files...) }

// Close waits briefly for the last output.
func (w *Writer) Close() {
	done := make(chan struct{})
	go func() {
		w.readers.Wait()
		close(done)
	}()
	for _, c := range w.kept {
		_ = c.Close()
	}
	select {
	case <-done:
	case <-time.After(flushTimeout):
	}
}
