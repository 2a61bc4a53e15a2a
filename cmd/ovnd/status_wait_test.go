//go:build linux

package main

import (
	"os"
	"strings"
	"sync/atomic"
	"testing"
)

// The flag waits until the node exists and is ready. It gives up if the state does not
// change.
func TestStatusWait(t *testing.T) {
	dir := shortDir(t)
	r := ovndCommand(t, "--state-dir", dir, "status", "--wait=500ms")
	if r.code != 1 || !strings.Contains(r.err, "Cannot connect to the ovnd node") {
		t.Errorf("%+v", r)
	}
	if err := os.Mkdir(dir+"/run", 0o700); err != nil {
		t.Fatal(err)
	}
	n := newFakeNodeAt(t, dir+"/run/ovnd.sock")
	n.on("GET /ovnd/status", 0, `{"NodeID":"n","State":"pending"}`)
	r = ovndCommand(t, "--state-dir", dir, "status", "--wait=500ms")
	if r.code != 1 || r.out != "" || r.err != "the node is not ready after 500ms: its swarm is pending\n" {
		t.Errorf("%+v", r)
	}
	soon := &turning{times: 3, first: `{"NodeID":"n","State":"pending"}`, then: `{"NodeID":"n","State":"active","Role":"worker"}`}
	n.on("GET /ovnd/status", 0, soon)
	r = ovndCommand(t, "--state-dir", dir, "status", "--wait", "--json")
	if r.code != 0 || soon.asked.Load() != 4 || !strings.Contains(r.out, `"Role":"worker"`) {
		t.Errorf("%+v after %d questions", r, soon.asked.Load())
	}
}

// A turning answer changes after a number of requests.
type turning struct {
	times       int32
	first, then string
	asked       atomic.Int32
}

func (a *turning) MarshalJSON() ([]byte, error) {
	if a.asked.Add(1) <= a.times {
		return []byte(a.first), nil
	}
	return []byte(a.then), nil
}
