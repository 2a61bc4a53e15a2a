package logs

import (
	"io"
	"os"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
)

// A Console is the console in the shim.
type Console struct {
	once bool // see Task.StdinOnce

	mu       sync.Mutex
	out      map[Stream]*os.File
	stdin    io.WriteCloser // the command's; nil: /dev/null
	terminal *os.File       // nil: it has none
}

// NewConsole returns a console that owns the node's files. once closes the command's input
// at the end of the node's.
func NewConsole(in, out, errOut *os.File, once bool) *Console {
	c := &Console{once: once, out: map[Stream]*os.File{Stdout: out, Stderr: errOut}}
	if in != nil {
		c.stdin = pendingInput{in}
	}
	return c
}

// pendingInput holds the first console's input until the command's input exists.
type pendingInput struct{ *os.File }

// Begin connects the console to the command's input. terminal may be nil.
func (c *Console) Begin(stdin io.WriteCloser, terminal *os.File) {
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

// Connect replaces the files of the previous node.
func (c *Console) Connect(in, out, errOut *os.File) {
	if c == nil {
		sys.CloseFiles([]*os.File{in, out, errOut})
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
func (c *Console) input(from *os.File, to io.WriteCloser) {
	defer func() { _ = from.Close() }()
	if to == nil {
		return
	}
	_, err := io.CopyBuffer(struct{ io.Writer }{to}, struct{ io.Reader }{from}, make([]byte, readSize)) // a file would ignore the buffer
	c.mu.Lock()
	terminal := c.terminal != nil
	c.mu.Unlock()
	if err == nil && c.once && !terminal {
		_ = to.Close() // the command reads end of file
	}
}

// tee returns a reader that also copies the data of r to the node.
func (c *Console) tee(r io.Reader, s Stream) io.Reader {
	if c == nil {
		return r
	}
	return &consoleReader{r, c, s}
}

type consoleReader struct {
	io.Reader
	console *Console
	stream  Stream
}

func (r *consoleReader) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	if n > 0 {
		r.console.write(r.stream, p[:n])
	}
	return n, err
}

// Write adds a message of the shim to the command's standard error, without logging it.
func (c *Console) Write(p []byte) (int, error) {
	c.write(Stderr, p)
	return len(p), nil
}

func (c *Console) write(s Stream, p []byte) {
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

// End tells the node that a stream has ended.
func (c *Console) End(s Stream) {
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

// Resize sets the size of the command's terminal.
func (c *Console) Resize(rows, columns uint16) {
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
