package containers

import (
	"errors"
	"io"
	"os"
	"sync"

	"github.com/moby/moby/api/types/container"

	"github.com/ovnd/ovnd/internal/apiserver"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/internal/wakeup"
	"github.com/ovnd/ovnd/node/internal/workload"
)

// behindLimit is the number of output chunks that may wait for a slow client. Beyond
// that the client blocks the container, as in Docker.
const behindLimit = 32

// A console copies the streams of a container's command between its init and the
// attached clients. Clients may attach before the command starts.
type console struct {
	tty, open, once bool // as the container was created

	mu      sync.Mutex
	clients map[*consoleClient]struct{}
	stdin   *os.File      // nil: the command does not run, or its input is closed
	began   chan struct{} // closed when stdin is set; replaced at the command's end
}

func newConsole(cfg *container.Config) *console {
	return &console{
		tty: cfg.Tty, open: cfg.OpenStdin, once: cfg.StdinOnce,
		clients: make(map[*consoleClient]struct{}), began: make(chan struct{}),
	}
}

// begin returns the files for the init, and copies the streams until the command has
// ended; then done is closed. The caller closes the files.
func (c *console) begin() (files *sandbox.Console, done <-chan struct{}, err error) {
	var ours [2]*os.File
	files = &sandbox.Console{}
	if ours[0], files.Stdout, err = workload.OutputPipe(); err != nil {
		return nil, nil, err
	}
	if ours[1], files.Stderr, err = workload.OutputPipe(); err != nil {
		closeConsole(files)
		_ = ours[0].Close() // nothing was read
		return nil, nil, err
	}
	var stdin *os.File
	if files.Stdin, stdin, err = workload.InputPipe(); err != nil {
		closeConsole(files)
		return nil, nil, errors.Join(err, ours[0].Close(), ours[1].Close())
	}
	c.mu.Lock()
	c.stdin = stdin
	close(c.began)
	c.mu.Unlock()
	ended := make(chan struct{})
	var copies sync.WaitGroup
	for i, f := range ours {
		copies.Go(func() { c.pass(f, i) })
	}
	go func() {
		defer close(ended)
		copies.Wait()
		c.end()
	}()
	return files, ended, nil
}

func closeConsole(files *sandbox.Console) {
	for _, f := range []*os.File{files.Stdin, files.Stdout, files.Stderr} {
		if f != nil {
			_ = f.Close() // the init has its own
		}
	}
}

// pass copies one stream to all clients until the stream ends.
func (c *console) pass(from *os.File, stream int) {
	defer func() { _ = from.Close() }()
	buf := make([]byte, 64<<10) // the capacity of a pipe
	for {
		n, err := from.Read(buf)
		if n > 0 {
			piece := append([]byte(nil), buf[:n]...)
			for _, client := range c.attached() {
				client.out[stream].put(piece)
			}
		}
		if err != nil {
			for _, client := range c.attached() {
				client.out[stream].end()
			}
			return
		}
	}
}

func (c *console) attached() []*consoleClient {
	c.mu.Lock()
	defer c.mu.Unlock()
	list := make([]*consoleClient, 0, len(c.clients))
	for client := range c.clients {
		list = append(list, client)
	}
	return list
}

// end closes the streams of all clients.
func (c *console) end() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.stdin != nil {
		_ = c.stdin.Close() // the command has ended
		c.stdin = nil
	}
	if wakeup.Closed(c.began) {
		c.began = make(chan struct{})
	}
	for client := range c.clients {
		client.out[0].end()
		client.out[1].end()
		delete(c.clients, client)
	}
}

func (c *console) attach() *consoleClient {
	client := &consoleClient{console: c, closed: make(chan struct{})}
	for i := range client.out {
		client.out[i] = &pieces{from: make(chan []byte, behindLimit), ended: make(chan struct{}), closed: client.closed}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.clients[client] = struct{}{}
	return client
}

// A consoleClient is an attached client. It implements apiserver.ContainerStreams.
type consoleClient struct {
	console *console
	out     [2]*pieces
	once    sync.Once
	closed  chan struct{}
}

var _ apiserver.ContainerStreams = (*consoleClient)(nil)

// Stdin implements apiserver.ContainerStreams.
func (c *consoleClient) Stdin() io.WriteCloser {
	if !c.console.open {
		return nil
	}
	return consoleInput{c}
}

// Stdout implements apiserver.ContainerStreams.
func (c *consoleClient) Stdout() io.Reader { return c.out[0] }

// Stderr implements apiserver.ContainerStreams.
func (c *consoleClient) Stderr() io.Reader {
	if c.console.tty {
		return nil
	}
	return c.out[1]
}

// Close implements apiserver.ContainerStreams.
func (c *consoleClient) Close() error {
	c.once.Do(func() {
		close(c.closed)
		c.console.mu.Lock()
		defer c.console.mu.Unlock()
		delete(c.console.clients, c)
	})
	return nil
}

type consoleInput struct{ *consoleClient }

// file returns the command's input. It waits until the command runs.
func (c consoleInput) file() (*os.File, error) {
	c.console.mu.Lock()
	began := c.console.began
	c.console.mu.Unlock()
	select {
	case <-began:
	case <-c.closed:
		return nil, io.ErrClosedPipe
	}
	c.console.mu.Lock()
	defer c.console.mu.Unlock()
	if c.console.stdin == nil {
		return nil, io.ErrClosedPipe
	}
	return c.console.stdin, nil
}

// Write waits until the command runs.
func (c consoleInput) Write(p []byte) (int, error) {
	f, err := c.file()
	if err != nil {
		return 0, err
	}
	return f.Write(p)
}

// Close closes the command's input if the container was created with StdinOnce.
func (c consoleInput) Close() error {
	if !c.console.once {
		return nil
	}
	f, err := c.file()
	if err != nil {
		return err
	}
	c.console.mu.Lock()
	defer c.console.mu.Unlock()
	c.console.stdin = nil
	return f.Close()
}

// pieces is the queue of one output stream to one client.
type pieces struct {
	from   chan []byte
	ended  chan struct{}
	closed chan struct{} // by the client
	once   sync.Once
	rest   []byte
}

func (p *pieces) put(b []byte) {
	select {
	case p.from <- b:
	case <-p.closed:
	}
}

func (p *pieces) end() { p.once.Do(func() { close(p.ended) }) }

// Read implements io.Reader.
func (p *pieces) Read(b []byte) (int, error) {
	for len(p.rest) == 0 {
		select {
		case p.rest = <-p.from:
		case <-p.closed:
			return 0, io.EOF
		case <-p.ended:
			select {
			case p.rest = <-p.from: // written before the end
			default:
				return 0, io.EOF
			}
		}
	}
	n := copy(b, p.rest)
	p.rest = p.rest[n:]
	return n, nil
}
