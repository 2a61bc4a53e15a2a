package sandbox

import (
	"errors"
	"io"
	"os"
	"sync"

	"golang.org/x/sys/unix"
)

// A Console connects the node to the streams of a task's command, in addition to the
// log. Nil files are not connected. The caller still owns the files.
type Console struct {
	// Stdin is copied to the command's input. At its end the command's input is closed
	// if the task has StdinOnce.
	Stdin *os.File
	// Stdout and Stderr receive the output. A slow reader blocks the command; a closed
	// file does not. A terminal has no Stderr.
	Stdout, Stderr *os.File
}

// A taskConsole is the console in the init.
type taskConsole struct {
	once bool // see Task.StdinOnce

	mu       sync.Mutex
	out      map[Stream]*os.File
	stdin    io.WriteCloser // the command's; nil: /dev/null
	terminal *os.File       // nil: it has none
}

// takeConsole takes over the standard files with which this process was started.
func takeConsole(once bool) *taskConsole {
	var files [stdFiles]*os.File
	for fd := range files {
		files[fd] = os.NewFile(uintptr(dupCloexec(fd)), "console")
	}
	releaseStdio()
	if null, err := unix.Open(os.DevNull, unix.O_RDWR|unix.O_CLOEXEC, 0); err == nil {
		_ = unix.Dup3(null, unix.Stderr, 0)
		_ = unix.Close(null)
	}
	return newConsole(files[0], files[1], files[2], once)
}

// newConsole returns a console that owns the node's files. once closes the command's input
// at the end of the node's.
func newConsole(in, out, errOut *os.File, once bool) *taskConsole {
	c := &taskConsole{once: once, out: map[Stream]*os.File{Stdout: out, Stderr: errOut}}
	if in != nil {
		c.stdin = pendingInput{in}
	}
	return c
}

// pendingInput holds the first console's input until the command's input exists.
type pendingInput struct{ *os.File }

// begin connects the console to the command's input. terminal may be nil.
func (c *taskConsole) begin(stdin io.WriteCloser, terminal *os.File) {
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	from, ok := c.stdin.(pendingInput)
	c.stdin, c.terminal = stdin, terminal
	if ok {
		go c.input(from.File, stdin)
	}
}

// connect replaces the files of the previous node.
func (c *taskConsole) connect(in, out, errOut *os.File) {
	if c == nil {
		closeFiles([]*os.File{in, out, errOut})
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for stream, f := range map[Stream]*os.File{Stdout: out, Stderr: errOut} {
		old, open := c.out[stream]
		if !open {
			_ = f.Close() // this stream has ended
			continue
		}
		if old != nil {
			_ = old.Close()
		}
		c.out[stream] = f
	}
	go c.input(in, c.stdin)
}

// input copies the node's input to the command.
func (c *taskConsole) input(from *os.File, to io.WriteCloser) {
	defer func() { _ = from.Close() }()
	if to == nil {
		return
	}
	_, err := io.Copy(to, from)
	c.mu.Lock()
	terminal := c.terminal != nil
	c.mu.Unlock()
	if err == nil && c.once && !terminal {
		_ = to.Close() // the command reads end of file
	}
}

// tee returns a reader that also copies the data of r to the node.
func (c *taskConsole) tee(r io.Reader, s Stream) io.Reader {
	if c == nil {
		return r
	}
	return &consoleReader{r, c, s}
}

type consoleReader struct {
	io.Reader
	console *taskConsole
	stream  Stream
}

func (r *consoleReader) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	if n > 0 {
		r.console.write(r.stream, p[:n])
	}
	return n, err
}

func (c *taskConsole) write(s Stream, p []byte) {
	c.mu.Lock()
	f := c.out[s]
	c.mu.Unlock()
	if f == nil {
		return
	}
	if _, err := f.Write(p); err == nil {
		return
	}
	_ = f.Close() // the node has ended; the next one connects again
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.out[s] == f {
		c.out[s] = nil
	}
}

// end tells the node that a stream has ended.
func (c *taskConsole) end(s Stream) {
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if f := c.out[s]; f != nil {
		_ = f.Close()
	}
	delete(c.out, s)
}

// resize sets the size of the command's terminal.
func (c *taskConsole) resize(rows, columns uint16) {
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.terminal == nil {
		return
	}
	raw, err := c.terminal.SyscallConn()
	if err != nil {
		return
	}
	_ = raw.Control(func(fd uintptr) { // it fails once the command has ended
		_ = unix.IoctlSetWinsize(int(fd), unix.TIOCSWINSZ, &unix.Winsize{Row: rows, Col: columns})
	})
}

// errNoConsole is returned for a command whose streams are not connected to the node.
var errNoConsole = errors.New("the task was started without a console")

// Connect connects a new console, after a restart of the node, to a task that was
// started with one.
func (s *Session) Connect(c Console) error {
	if c.Stdin == nil || c.Stdout == nil || c.Stderr == nil {
		return errNoConsole
	}
	fds, err := descriptors([]*os.File{c.Stdin, c.Stdout, c.Stderr})
	if err != nil {
		return err
	}
	return s.send(nodeMessage{Kind: nodeConsole}, fds...)
}

// Resize sets the size of the command's terminal. It does nothing if there is none.
func (s *Session) Resize(rows, columns uint16) error {
	return s.send(nodeMessage{Kind: nodeResize, Rows: rows, Columns: columns})
}
