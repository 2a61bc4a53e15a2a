package node

import (
	"errors"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/sandbox/container"
	"github.com/ovnd/ovnd/node/internal/dockersocket"
)

// withOneID returns the directory that containers without subordinate IDs mount.
func withOneID(apiSocket string) *dockersocket.Dir {
	return dockersocket.New(apiSocket, func() *container.IDs { return nil }, nil)
}

// TestAPISocketReturns checks that clients find the node again after the directory of its
// socket was removed, and that old connections continue.
func TestAPISocketReturns(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "run")
	path := filepath.Join(dir, "s")
	ln, err := listenAPI(path, withOneID(path), slog.New(slog.DiscardHandler), func() {})
	if err != nil {
		t.Fatal(err)
	}
	accepted := make(chan net.Conn, 2)
	go func() {
		for {
			c, err := ln.Accept()
			if err != nil {
				close(accepted)
				return
			}
			accepted <- c
		}
	}()
	first, err := net.Dial("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	defer first.Close()
	if err := os.RemoveAll(dir); err != nil {
		t.Fatal(err)
	}
	var second net.Conn
	for end := time.Now().Add(time.Minute); second == nil; time.Sleep(50 * time.Millisecond) {
		if second, err = net.Dial("unix", path); err != nil && time.Now().After(end) {
			t.Fatalf("the socket does not return: %v", err)
		}
	}
	defer second.Close()
	for _, c := range []net.Conn{first, second} {
		server := <-accepted
		if _, err := c.Write([]byte{1}); err != nil {
			t.Error(err)
		}
		if _, err := server.Read(make([]byte, 1)); err != nil {
			t.Error(err)
		}
		_ = server.Close()
	}
	if err := ln.Close(); err != nil {
		t.Error(err)
	}
	if _, open := <-accepted; open {
		t.Error("a connection after the last one")
	}
	if _, err := os.Lstat(path); !os.IsNotExist(err) {
		t.Errorf("the socket is left: %v", err)
	}
}

// TestAPISocketTriesAgain: a socket that cannot be shared with tasks yet does not stand in
// the way of the next attempt.
func TestAPISocketTriesAgain(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "s")
	if err := errors.Join(os.Chmod(dir, 0o700), os.WriteFile(filepath.Join(dir, "docker"), nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	if lns, err := openAPISocket(path, withOneID(path)); err == nil {
		lns.close()
		t.Fatal("the directory that tasks see is a file, and there is no error")
	}
	if err := os.Remove(filepath.Join(dir, "docker")); err != nil {
		t.Fatal(err)
	}
	lns, err := openAPISocket(path, withOneID(path))
	if err != nil {
		t.Fatal(err)
	}
	lns.close()
}
