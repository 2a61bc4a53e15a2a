package workload

import (
	"bytes"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/node/internal/overlay"
)

// TestRestoredFinishedTask checks that the log of a finished task survives a restart of
// the node, until the swarm removes the task.
func TestRestoredFinishedTask(t *testing.T) {
	for _, id := range []assigned{"t1", "t2"} {
		r, rec := testRunner(t), serviceRecord()
		r.swarm = id
		assigned := id == "t1"
		rec.Task.Exit = &sandbox.ExitStatus{}
		log := r.LogPath(rec.Spec.ID) + ".1"
		if err := errors.Join(os.WriteFile(log, nil, 0o600), r.files.save(rec)); err != nil {
			t.Fatal(err)
		}
		synctest.Test(t, func(t *testing.T) {
			r.Join(new(overlay.Membership), nil)
			time.Sleep(2 * claimTimeout)
			synctest.Wait()
			if _, err := os.Stat(log); (err == nil) != assigned {
				t.Errorf("assigned %v: %v", assigned, err)
			}
			if _, known := r.Services().TaskStatus("t1"); known != assigned {
				t.Errorf("assigned %v: known %v", assigned, known)
			}
		})
	}
}

// TestRestorePorts checks that a restored task gets its host-mode ports back, and that they
// can be closed while clients connect.
func TestRestorePorts(t *testing.T) {
	r, rec := joinedRunner(t), serviceRecord()
	var log bytes.Buffer // has a warning if closing takes too long
	r.log = slog.New(slog.NewTextHandler(&log, nil))
	m, _ := r.Membership()
	addr := netip.AddrPortFrom(m.PublishAddr(), 28080).String()
	rec.Task.HostPorts = []portRecord{{Protocol: directory.TCP, Target: 80, Published: 28080}}
	task := addTask(r, rec)
	task.reopenPorts()
	task.mu.Lock()
	defer task.mu.Unlock()
	for range 10 {
		c, err := net.Dial("tcp", addr)
		if errors.Is(err, syscall.ECONNRESET) {
			continue // an error at once: no bridge leads to the task
		}
		if err != nil {
			t.Fatalf("published port: %v", err)
		}
		defer c.Close()
	}
	if task.ports.close(); log.Len() > 0 {
		t.Error(&log)
	}
	if _, err := net.Dial("tcp", addr); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("after the release: %v", err)
	}
}
