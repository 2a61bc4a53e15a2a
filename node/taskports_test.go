package node

import (
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"syscall"
	"testing"
	"time"

	"github.com/ovnd/ovnd/api"
	"github.com/ovnd/ovnd/discovery/directory"
	"github.com/ovnd/ovnd/node/images"
	"github.com/ovnd/ovnd/node/overlay/overlaytest"
	"github.com/ovnd/ovnd/sandbox"
)

// TestRestorePorts checks that a restored task gets its host-mode ports back, and that
// they can be released under the lock while clients connect.
func TestRestorePorts(t *testing.T) {
	_, m, _ := overlaytest.Start(t, api.NewEventLog())
	addr := netip.AddrPortFrom(m.PublishAddr(), 28080)
	s := &sandboxes{member: m}
	st := &sandboxState{task: newTaskState(), record: record{
		Spec: sandbox.Spec{Name: "web.1"},
		Task: &taskRecord{HostPorts: []directory.Port{{Protocol: directory.TCP, Target: 80, Published: addr.Port()}}},
	}}
	runner := &taskRunner{log: slog.New(slog.DiscardHandler), sandboxes: s, images: new(images.Images)}
	s.mu.Lock()
	defer s.mu.Unlock()
	runner.restorePortsLocked(st)
	for range 10 {
		c, err := net.Dial("tcp", addr.String())
		if errors.Is(err, syscall.ECONNRESET) {
			continue // an error at once: no bridge leads to the task
		}
		if err != nil {
			t.Fatalf("published port: %v", err)
		}
		defer func() { _ = c.Close() }()
	}
	start := time.Now()
	releaseAll(st.task.ports)
	if took := time.Since(start); took >= 3*time.Second {
		t.Errorf("released after %v", took)
	}
	if _, err := net.Dial("tcp", addr.String()); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("after the release: %v", err)
	}
}
