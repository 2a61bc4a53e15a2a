//go:build linux

package main

import (
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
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

// A guest whose manager is away starts in the background. It remembers its options, although it leaves
// the working directory to which --state-dir is relative.
func TestGuestInBackground(t *testing.T) {
	t.Chdir(shortDir(t))
	t.Setenv(cli.GuestOnlyEnv, "1")
	t.Setenv(childEnv, "command")
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	manager, err := net.Listen("tcp", "127.0.0.1:0") // it never answers
	noError(t, err)
	defer manager.Close()
	identity, err := json.Marshal(map[string]any{
		"Version": 1, "InvitationID": "test", "Pin": make([]byte, 20), "Key": make([]byte, 32),
		"Entries": []string{manager.Addr().String()}, "Welcome": map[string]string{"guest": "test"},
	})
	noError(t, err)
	noError(t, os.MkdirAll("state/guest", 0o700))
	noError(t, os.WriteFile("state/guest/guest.json", identity, 0o600))
	if r := ovndCommand(t, "--state-dir", "state", "up", "--hostname", "laptop"); r.code != 0 {
		t.Fatalf("%+v", r)
	}
	ovndCommand(t, "--state-dir", "state", "down").want(t, "Guest stopped.\n", "", 0)
	if options, err := os.ReadFile("state/options.json"); string(options) != `{"hostname":["laptop"]}` {
		t.Errorf("remembered %q, %v", options, err)
	}
}
