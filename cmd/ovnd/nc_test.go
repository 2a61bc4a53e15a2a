//go:build linux

package main

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/host/localsock"
)

// TestNcIsInterrupted: Ctrl-C ends a connection on which no data arrives, and the server sees an orderly end.
func TestNcIsInterrupted(t *testing.T) {
	socket := filepath.Join(shortDir(t), "ovnd.sock")
	listener, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	upload := make(chan error, 1)
	go func() {
		conn, err := listener.Accept()
		if err != nil {
			return
		}
		defer conn.Close()
		requests := bufio.NewReader(conn)
		_, _ = http.ReadRequest(requests) // the question for the version; an error ends the next one too
		_, _ = io.WriteString(conn, "HTTP/1.1 204 No Content\r\n\r\n")
		if _, err := http.ReadRequest(requests); err == nil {
			_, _ = io.WriteString(conn, "HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n"+localsock.ChunkedHeader+": 1\r\n\r\n5\r\nhello\r\n")
			_, err = io.Copy(io.Discard, localsock.NewChunked(conn, conn))
			upload <- err
		}
	}()
	// The child would inherit a signal that a script's & ignores. A handled one is not inherited.
	handled := make(chan os.Signal, 1)
	signal.Notify(handled, unix.SIGINT)
	defer signal.Stop(handled)
	child := exec.Command("/proc/self/exe", "-H", "unix://"+socket, "nc", "web", "80")
	child.Env = append(os.Environ(), childEnv+"=command")
	in, inErr := child.StdinPipe()
	out, outErr := child.StdoutPipe()
	if inErr != nil || outErr != nil {
		t.Fatal(inErr, outErr)
	}
	defer in.Close()
	if err := child.Start(); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadFull(out, make([]byte, len("hello"))); err != nil {
		t.Fatal(err)
	}
	if err := child.Process.Signal(unix.SIGINT); err != nil {
		t.Fatal(err)
	}
	_ = child.Wait() // the signal's exit code
	if status := child.ProcessState.Sys().(syscall.WaitStatus); status.Signal() != unix.SIGINT {
		t.Errorf("ended with %v, want the interrupt", child.ProcessState)
	}
	if err := <-upload; err != nil {
		t.Errorf("the upload has ended with %v", err)
	}
}
