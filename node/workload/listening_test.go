package workload

import (
	"context"
	"fmt"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/cluster"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/node/proxies"
)

// TestUntilListening checks that a task without TUN waits until its program listens
// at PORT, and that the error names the port.
func TestUntilListening(t *testing.T) {
	port, err := proxies.FreeLocalPort(nil)
	if err != nil {
		t.Fatal(err)
	}
	ports := []localPort{{directory.UDP, 53, port}, {directory.TCP, 53, port}}
	ctx, cancel := context.WithTimeout(t.Context(), 2*listenInterval)
	defer cancel()
	if err := untilListening(ctx, ports, nil); err == nil || !strings.Contains(err.Error(), fmt.Sprintf("$PORT (%d)", port)) {
		t.Errorf("no program listens: %v", err)
	}
	gone := make(chan struct{})
	close(gone)
	for what, wait := range map[string]func() error{
		"no port of TCP": func() error { return untilListening(t.Context(), ports[:1], nil) },
		"PORT is one of UDP": func() error {
			return untilListening(ctx, []localPort{{directory.UDP, 53, port - 1}, {directory.TCP, 80, port}}, nil)
		},
		"the program has gone": func() error { return untilListening(t.Context(), ports, gone) },
		"it listens after a while": func() error {
			done := make(chan error, 1)
			go func() { done <- untilListening(t.Context(), ports, nil) }()
			select {
			case err := <-done:
				return fmt.Errorf("before it listened: %w", err)
			case <-time.After(2 * listenInterval):
			}
			ln, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", port))
			if err != nil {
				return err
			}
			defer ln.Close()
			return <-done
		},
	} {
		if err := wait(); err != nil {
			t.Errorf("%s: %v", what, err)
		}
	}
}

// TestUntilSandboxListens checks that a task in a sandbox counts as started once its
// program listens on one of its ports, without a connection to the program.
func TestUntilSandboxListens(t *testing.T) {
	port, err := proxies.FreeLocalPort(nil)
	if err != nil {
		t.Fatal(err)
	}
	task := &cluster.Task{Env: []string{"PORT=1"}, Ports: []cluster.TaskPort{{Port: directory.Port{Protocol: directory.TCP, Target: port}}}}
	wait := func(task *cluster.Task, gone <-chan struct{}) <-chan struct{} {
		done := make(chan struct{})
		go func() {
			defer close(done)
			untilSandboxListens(t.Context(), os.Getpid(), task, gone)
		}()
		return done
	}
	<-wait(&cluster.Task{}, nil) // no port is known
	gone := make(chan struct{})
	early := wait(task, gone)
	close(gone)
	<-early

	done := wait(task, nil)
	select {
	case <-done:
		t.Fatal("the wait ended before anything listened")
	case <-time.After(2 * listenInterval):
	}
	ln, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", port))
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	<-done // or the test times out
	if err := ln.(*net.TCPListener).SetDeadline(time.Now()); err != nil {
		t.Fatal(err)
	}
	if c, err := ln.Accept(); err == nil {
		t.Errorf("a connection from %s reached the program", c.RemoteAddr())
	}
}
