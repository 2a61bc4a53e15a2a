//go:build linux

package background

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/disk/statedir"
)

// A serviceManager is systemd's end of the socket. It reads the node's messages.
type serviceManager struct{ *net.UnixConn }

func newServiceManager(t *testing.T, socket string) serviceManager {
	t.Helper()
	conn, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: socket, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return serviceManager{conn}
}

// next returns the lines of the next message, or "" after a timeout.
func (m serviceManager) next(t *testing.T, within time.Duration) string {
	t.Helper()
	if err := m.SetReadDeadline(time.Now().Add(within)); err != nil {
		t.Fatal(err)
	}
	b := make([]byte, 4096)
	n, err := m.Read(b)
	if err != nil {
		return ""
	}
	return string(b[:n])
}

func TestSystemd(t *testing.T) {
	dir := t.TempDir()
	for _, socket := range []string{dir + "/notify", "\x00ovnd-test-" + strconv.Itoa(os.Getpid())} {
		manager := newServiceManager(t, socket)
		t.Setenv("NOTIFY_SOCKET", strings.Replace(socket, "\x00", "@", 1))
		t.Setenv("WATCHDOG_USEC", "200000")
		t.Setenv("WATCHDOG_PID", strconv.Itoa(os.Getpid()))
		sd := openSystemd()
		for _, name := range []string{"NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID"} {
			if v, there := os.LookupEnv(name); there {
				t.Errorf("what the node starts inherits %s=%s", name, v)
			}
		}
		if sd == nil || sd.watchdog != 200*time.Millisecond {
			t.Fatalf("%+v", sd)
		}
		sd.stopping()
		if got := manager.next(t, 10*time.Second); got != "STOPPING=1\nSTATUS=stopping" {
			t.Errorf("%q", got)
		}
	}
}

// The watchdog gets messages only while the node answers.
func TestSystemdWatchdog(t *testing.T) {
	dir := t.TempDir()
	manager := newServiceManager(t, dir+"/notify")
	t.Setenv("NOTIFY_SOCKET", dir+"/notify")
	t.Setenv("WATCHDOG_USEC", "100000")
	sd := openSystemd()
	if err := os.Mkdir(dir+"/run", 0o700); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	sd.ready(ctx, statedir.Paths{APISocket: dir + "/run/ovnd.sock"}, func(s types.Status) string { return "node " + s.NodeID })
	if got := manager.next(t, 10*time.Second); got != "READY=1\nSTATUS=ready" {
		t.Errorf("%q", got)
	}
	if got := manager.next(t, 300*time.Millisecond); got != "" {
		t.Errorf("a node that does not answer lives: %q", got)
	}
	api, err := net.Listen("unix", dir+"/run/ovnd.sock")
	if err != nil {
		t.Fatal(err)
	}
	defer api.Close()
	go http.Serve(api, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, `{"NodeID":"x","Hostname":"h","Role":"worker"}`)
	}))
	for range 3 {
		if got := manager.next(t, 10*time.Second); got != "WATCHDOG=1\nSTATUS=node x" {
			t.Errorf("%q", got)
		}
	}
}

// A node that fails at once must not use up systemd's five starts in ten seconds.
func TestPauseAfterFailure(t *testing.T) {
	socket := t.TempDir() + "/notify"
	manager := newServiceManager(t, socket)
	t.Setenv("NOTIFY_SOCKET", socket)
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		if PauseAfterFailure()(errors.New("no interface\nREADY=1")); time.Since(began) <= 2*time.Second {
			t.Errorf("the pause takes %v", time.Since(began))
		}
	})
	if got := manager.next(t, 10*time.Second); got != "STATUS=cannot start yet: no interface" {
		t.Errorf("%q", got)
	}
}

// Without a service manager no messages are sent, and nothing fails.
func TestNoSystemd(t *testing.T) {
	for _, socket := range []string{"", "/nowhere/notify"} {
		t.Setenv("NOTIFY_SOCKET", socket)
		sd := openSystemd()
		if sd != nil {
			t.Errorf("%q: %+v", socket, sd)
		}
		sd.ready(t.Context(), statedir.Paths{}, nil)
		sd.stopping()
	}
	// The variables belong to another process and are ignored.
	dir := t.TempDir()
	newServiceManager(t, dir+"/notify")
	t.Setenv("NOTIFY_SOCKET", dir+"/notify")
	t.Setenv("WATCHDOG_USEC", "100000")
	t.Setenv("WATCHDOG_PID", "1")
	if sd := openSystemd(); sd == nil || sd.watchdog != 0 {
		t.Errorf("%+v", sd)
	}
}

// The unit's minute for the stop begins after the drain delay of the node's tasks.
func TestSystemdWaitsForDrainDelay(t *testing.T) {
	dir := t.TempDir()
	manager := newServiceManager(t, dir+"/notify")
	api, err := net.Listen("unix", dir+"/ovnd.sock")
	if err != nil {
		t.Fatal(err)
	}
	defer api.Close()
	go http.Serve(api, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, `{"PID":1,"DrainDelay":90}`) }))
	dialSystemd(dir + "/notify").extendStop(statedir.Paths{APISocket: dir + "/ovnd.sock"})
	if got := manager.next(t, 10*time.Second); got != "EXTEND_TIMEOUT_USEC=150000000\nSTATUS=waiting 1m30s for tasks to drain" {
		t.Errorf("%q", got)
	}
}
