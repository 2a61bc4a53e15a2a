package localsock

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"syscall"
	"time"
)

const (
	// handshakeTimeout is how long a client waits for the daemon's secret.
	handshakeTimeout = 5 * time.Second
	// connectTimeout is how long a client waits for the TCP handshake. Windows repeats a refused SYN
	// for two seconds, also on loopback.
	connectTimeout = time.Second
)

var errWrongSecret = errors.New("the other end does not know the secret")

// A ticket is the content of the file at a daemon's path.
type ticket struct {
	Addr           netip.AddrPort
	Client, Daemon string // the secret that each sends
}

// Listen listens on path, and replaces any file there: the caller must hold the directory's lock. Closing the listener removes path.
func Listen(path string) (net.Listener, error) {
	ln, err := net.ListenTCP("tcp4", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		return nil, err
	}
	t := ticket{Addr: ln.Addr().(*net.TCPAddr).AddrPort(), Client: rand.Text(), Daemon: rand.Text()}
	text, err := json.Marshal(t)
	if err == nil {
		err = os.WriteFile(path, text, 0o600) // a rename would fail while a client reads the file
	}
	if err != nil {
		return nil, errors.Join(err, ln.Close())
	}
	return &listener{TCPListener: ln, ticket: t, path: path}, nil
}

type listener struct {
	*net.TCPListener
	ticket ticket
	path   string
	remove sync.Once
}

// Accept implements [net.Listener]. It does not wait for the client's secret.
func (l *listener) Accept() (net.Conn, error) {
	tcp, err := l.AcceptTCP()
	if err != nil {
		return nil, err
	}
	return &daemonConn{Conn: tcp, tcp: tcp, admit: sync.OnceValue(func() error {
		if err := expect(tcp, l.ticket.Client); err != nil {
			return err
		}
		_, err := io.WriteString(tcp, l.ticket.Daemon)
		return err
	})}, nil
}

// Close implements [net.Listener].
func (l *listener) Close() error {
	l.remove.Do(func() { _ = os.Remove(l.path) }) // if the file stays, clients conclude that the daemon is dead
	return l.TCPListener.Close()
}

// A daemonConn carries no data until the client has sent its secret. The caller's deadlines apply to
// the handshake too.
type daemonConn struct {
	net.Conn
	tcp   *net.TCPConn
	admit func() error
}

// Read implements [net.Conn].
func (c *daemonConn) Read(b []byte) (int, error) {
	if err := c.admit(); err != nil {
		return 0, err
	}
	return c.Conn.Read(b)
}

// Write implements [net.Conn].
func (c *daemonConn) Write(b []byte) (int, error) {
	if err := c.admit(); err != nil {
		return 0, err
	}
	return c.Conn.Write(b)
}

// CloseWrite closes the connection for writing (half-close).
func (c *daemonConn) CloseWrite() error { return c.tcp.CloseWrite() }

// Dial connects to the daemon at path. If none runs, the error wraps [os.ErrNotExist] or
// [syscall.ECONNREFUSED].
func Dial(ctx context.Context, path string) (net.Conn, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	var t ticket
	if json.Unmarshal(text, &t) != nil || !t.Addr.Addr().IsLoopback() || t.Daemon == "" {
		return nil, fmt.Errorf("%s has no daemon's address: %w", path, syscall.ECONNREFUSED)
	}
	conn, err := t.dial(ctx)
	switch {
	case err == nil:
		return conn, nil
	case ctx.Err() != nil:
		return nil, ctx.Err()
	}
	return nil, fmt.Errorf("%w: %w", syscall.ECONNREFUSED, err)
}

func (t ticket) dial(ctx context.Context) (net.Conn, error) {
	conn, err := (&net.Dialer{Timeout: connectTimeout}).DialContext(ctx, "tcp4", t.Addr.String())
	if err != nil {
		return nil, err
	}
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	_ = conn.SetDeadline(time.Now().Add(handshakeTimeout)) // a closed connection fails below
	_, err = io.WriteString(conn, t.Client)
	if err == nil {
		err = expect(conn, t.Daemon)
	}
	if err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	_ = conn.SetDeadline(time.Time{})
	return conn, nil
}

// expect reads a secret from r, and fails unless it is the expected one.
func expect(r io.Reader, secret string) error {
	got := make([]byte, len(secret))
	if _, err := io.ReadFull(r, got); err != nil {
		return err
	}
	if subtle.ConstantTimeCompare(got, []byte(secret)) != 1 {
		return errWrongSecret
	}
	return nil
}
