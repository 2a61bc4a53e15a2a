package sandbox

import (
	"bufio"
	"encoding/json"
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
	// logPatience is how long the log waits for the end of the pipes after the last
	// process has ended.
	logPatience = time.Second

	defaultLogSize  = 8 << 20
	defaultLogFiles = 2
)

// A LogConfig configures the files for a task's output. They have a limited size and
// ascending numbers. No file is ever renamed, so that a reader in another process can
// follow from one to the next.
type LogConfig struct {
	Path     string // the files' names add .1, .2 and so on
	MaxSize  int64  // of each, in bytes; 0: 8 MiB
	MaxFiles int    // the newest are kept; 0: 2
}

func (c LogConfig) withDefaults() LogConfig {
	if c.MaxSize <= 0 {
		c.MaxSize = defaultLogSize
	}
	if c.MaxFiles <= 0 {
		c.MaxFiles = defaultLogFiles
	}
	return c
}

// file returns the name of file n.
func (c LogConfig) file(n int) string { return c.Path + "." + strconv.Itoa(n) }

// files returns the numbers of the existing files, oldest first.
func (c LogConfig) files() ([]int, error) {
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
func (c LogConfig) numbers(names []string) (numbers []int) {
	for _, name := range names {
		suffix, ok := strings.CutPrefix(name, filepath.Base(c.Path)+".")
		if n, err := strconv.Atoi(suffix); ok && err == nil && n > 0 {
			numbers = append(numbers, n)
		}
	}
	slices.Sort(numbers)
	return numbers
}

// RemoveLogs removes the log of a task.
func RemoveLogs(c LogConfig) error {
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

// logEntry is a line of a log file, Docker's json-file format.
type logEntry struct {
	Log    string    `json:"log"`
	Stream string    `json:"stream"`
	Time   time.Time `json:"time"`
}

var streamNames = map[Stream]string{Stdout: "stdout", Stderr: "stderr"}

// A logWriter writes the log in the init.
type logWriter struct {
	cfg     LogConfig
	dir     *os.File // the folder, which may have no name in the sandbox
	readers sync.WaitGroup
	kept    []io.Closer
	console *taskConsole // nil: none

	mu     sync.Mutex
	file   *os.File // nil if it could not be made: output is lost until it can
	number int      // of file
	size   int64
}

// newLogWriter starts a log, or continues the log of an earlier run of the command. It
// takes over dir.
func newLogWriter(cfg LogConfig, dir *os.File) (*logWriter, error) {
	w := &logWriter{cfg: cfg.withDefaults(), dir: dir}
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
func (w *logWriter) reopenLocked() error {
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

// openLogFolder opens the folder of the log.
func openLogFolder(cfg LogConfig) (*os.File, error) {
	f, err := os.Open(filepath.Dir(cfg.Path))
	if err != nil {
		return nil, fmt.Errorf("log of the task: %w", err)
	}
	return f, nil
}

// nextFileLocked starts a new file, and removes the oldest if there are too many.
func (w *logWriter) nextFileLocked() error {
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

// capture copies r to the log until r ends, and closes it.
func (w *logWriter) capture(r *os.File, s Stream) {
	w.readers.Go(func() {
		defer func() { _ = r.Close() }()
		defer w.console.end(s)
		in := bufio.NewReaderSize(w.console.tee(r, s), maxLogLine)
		for {
			line, err := in.ReadSlice('\n')
			if len(line) > 0 {
				w.write(line, s)
			}
			if err != nil && !errors.Is(err, bufio.ErrBufferFull) {
				return // EOF, or EIO of a terminal without a process
			}
		}
	})
}

func (w *logWriter) write(line []byte, s Stream) {
	b, err := json.Marshal(logEntry{Log: string(line), Stream: streamNames[s], Time: time.Now().UTC()})
	if err != nil {
		return // cannot happen: a string can always be encoded
	}
	b = append(b, '\n')
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.file != nil && w.size > 0 && w.size+int64(len(b)) > w.cfg.MaxSize {
		_ = w.file.Close() // was only appended to
		w.file = nil
	}
	if w.file == nil && w.nextFileLocked() != nil {
		return // no space, or no descriptor: the next line tries again
	}
	n, _ := w.file.Write(b) // a full disk must not stop the task
	w.size += int64(n)
}

// keep closes files together with the log.
func (w *logWriter) keep(files []io.Closer) { w.kept = append(w.kept, files...) }

// close waits briefly for the last output.
func (w *logWriter) close() {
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
	case <-time.After(logPatience):
	}
}

// taskFiles returns the command's standard files, and the ends that the init keeps
// open.
func taskFiles(t *Task, log *logWriter) (files [3]*os.File, keep []io.Closer, err error) {
	if t.TTY {
		files, err = terminalFiles(t, log)
		return files, nil, err
	}
	if files[0], err = os.Open(os.DevNull); err != nil {
		return files, nil, err
	}
	if t.OpenStdin {
		_ = files[0].Close()
		r, w, err := os.Pipe()
		if err != nil {
			return files, nil, err
		}
		files[0], keep = r, []io.Closer{w}
		log.console.begin(w, nil)
	} else {
		log.console.begin(nil, nil)
	}
	for i, s := range []Stream{Stdout, Stderr} {
		r, w, err := os.Pipe()
		if err != nil {
			return files, nil, err
		}
		files[i+1] = w
		log.capture(r, s)
	}
	return files, keep, nil
}

// terminalFiles opens a terminal for the command.
func terminalFiles(t *Task, log *logWriter) (files [3]*os.File, err error) {
	master, slave, err := OpenTerminal()
	if err != nil {
		return files, err
	}
	if t.Rows > 0 && t.Columns > 0 {
		// A client may send the size only when the command has read it.
		if err := unix.IoctlSetWinsize(int(slave.Fd()), unix.TIOCSWINSZ, &unix.Winsize{Row: t.Rows, Col: t.Columns}); err != nil {
			return files, errors.Join(os.NewSyscallError("set the terminal's size", err), master.Close(), slave.Close())
		}
	}
	log.console.begin(master, master)
	log.console.end(Stderr)
	log.capture(master, Stdout)
	files[0] = slave
	for i := 1; i < 3; i++ {
		fd, err := unix.FcntlInt(slave.Fd(), unix.F_DUPFD_CLOEXEC, 3)
		if err != nil {
			return files, err
		}
		files[i] = os.NewFile(uintptr(fd), slave.Name())
	}
	return files, nil
}

// OpenTerminal creates a pseudo terminal, pty(7).
func OpenTerminal() (master, slave *os.File, err error) {
	master, err = os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		return nil, nil, fmt.Errorf("make a terminal: %w", err)
	}
	if slave, err = OpenSlave(master); err != nil {
		_ = master.Close()
		return nil, nil, err
	}
	return master, slave, nil
}

// OpenSlave unlocks and opens the other side of a new pseudo terminal. It does not need
// the terminal's name, which may belong to another /dev/pts.
func OpenSlave(master *os.File) (*os.File, error) {
	raw, err := master.SyscallConn()
	if err != nil {
		return nil, err
	}
	slave := -1
	cerr := raw.Control(func(fd uintptr) {
		if err = unix.IoctlSetPointerInt(int(fd), unix.TIOCSPTLCK, 0); err != nil {
			return
		}
		n, _, errno := unix.Syscall(unix.SYS_IOCTL, fd, unix.TIOCGPTPEER, unix.O_RDWR|unix.O_NOCTTY|unix.O_CLOEXEC)
		if slave = int(n); errno != 0 {
			err = errno
		}
	})
	if err := errors.Join(cerr, err); err != nil {
		return nil, fmt.Errorf("make a terminal: %w", err)
	}
	return os.NewFile(uintptr(slave), "terminal"), nil
}
