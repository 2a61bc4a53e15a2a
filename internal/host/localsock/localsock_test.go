package localsock

import (
	"errors"
	"io"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"testing"
)

// listen returns a listener in a private directory, whose path is short enough for a socket.
func listen(t *testing.T) (ln net.Listener, path string) {
	t.Helper()
	dir, err := os.MkdirTemp("", "sock") //nolint:usetesting // the path of t.TempDir is too long for sockets
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	path = filepath.Join(dir, "s")
	// The second call finds a directory with contents: the file of a daemon that has crashed.
	if err := errors.Join(PrivateDir(dir), os.WriteFile(path, nil, 0o600), PrivateDir(dir)); err != nil {
		t.Fatal(err)
	}
	ln, err = Listen(path)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = ln.Close() })
	return ln, path
}

// echo serves one client, and returns the error of its connection.
func echo(ln net.Listener) <-chan error {
	done := make(chan error, 1)
	go func() {
		c, err := ln.Accept()
		if err == nil {
			_, err = io.Copy(c, c)
			_ = c.Close()
		}
		done <- err
	}()
	return done
}

func TestDial(t *testing.T) {
	ln, path := listen(t)
	served := echo(ln)
	c, err := Dial(t.Context(), path)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	_, _ = io.WriteString(c, "hello")
	_ = c.(interface{ CloseWrite() error }).CloseWrite()
	if got, err := io.ReadAll(c); string(got) != "hello" || errors.Join(err, <-served) != nil {
		t.Errorf("echo: %q, %v", got, err)
	}
	_ = ln.Close()
	if _, err := Dial(t.Context(), path); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("after Close: %v", err)
	}
}
