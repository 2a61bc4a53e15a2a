//go:build linux

package main

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"
)

// slowness is how long the child continues after it has confirmed that it will stop.
const slowness = 300 * time.Millisecond

func serveDown(socket string) {
	listener, err := net.Listen("unix", socket)
	if err != nil {
		panic(err)
	}
	http.HandleFunc("POST /ovnd/down", func(w http.ResponseWriter, _ *http.Request) {
		_, _ = fmt.Fprintf(w, `{"PID":%d}`, os.Getpid())
		time.AfterFunc(slowness, func() { os.Exit(0) })
	})
	panic(http.Serve(listener, nil))
}

func TestDownWaits(t *testing.T) {
	socket := filepath.Join(shortDir(t), "ovnd.sock")
	child := exec.Command("/proc/self/exe", socket)
	child.Env = append(os.Environ(), childEnv+"=serve")
	if err := child.Start(); err != nil {
		t.Fatal(err)
	}
	for { // until it listens
		conn, err := net.Dial("unix", socket)
		if err == nil {
			conn.Close()
			break
		}
		time.Sleep(time.Millisecond)
	}
	began := time.Now()
	ovndCommand(t, "-H", "unix://"+socket, "down").want(t, "Node stopped.\n", "", 0)
	if took := time.Since(began); took < slowness {
		t.Errorf("down returned after %v, before the node ended", took)
	}
	if err := child.Wait(); err != nil {
		t.Error(err)
	}
	ovndCommand(t, "-H", "unix://"+socket, "down").want(t, "",
		`Cannot connect to the ovnd node at unix://`+socket+`. Is it running? Start one with "ovnd up".`+"\n", 1)
}

// If there is no node, `ovnd down` has nothing to stop.
func TestDownTwice(t *testing.T) {
	dir := shortDir(t)
	ovndCommand(t, "--state-dir", dir, "down").want(t, "No node is running in "+dir+".\n", "", 0)
}
