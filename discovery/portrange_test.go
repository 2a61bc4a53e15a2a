package discovery

import (
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// An endpoint with the most ports arrives, drains and leaves as quickly as any other.
func TestPortRange(t *testing.T) { inVirtualTime(t, testPortRange) }

func testPortRange(t *testing.T) {
	nodes, cfg := startOnIngress(t)
	owner, reader := nodes[0], nodes[1]
	owner.waitSpeakers(1)
	time.Sleep(5 * time.Second) // virtual: the syncs of a new network end
	step := func(what string, err error, done func(*directory.Endpoint) bool) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		began := time.Now()
		eventually.True(t, what, func() bool { return done(reader.find(0, 9)) })
		if took := time.Since(began); took > 500*time.Millisecond {
			t.Errorf("%s after %v", what, took)
		}
	}
	ep := publishedTask(directory.MaxPorts, func(i int) uint16 { return uint16(20000 + i) })
	step("the ports arrive", owner.AddEndpoint(cfg.ID, ep), func(got *directory.Endpoint) bool { return got != nil && len(got.Ports) == len(ep.Ports) })
	ep.Disabled = true
	step("it drains", owner.AddEndpoint(cfg.ID, ep), func(got *directory.Endpoint) bool { return got.Disabled && len(got.Ports) == len(ep.Ports) })
	step("all records are deleted", owner.RemoveEndpoint(cfg.ID, ep.ID), func(*directory.Endpoint) bool {
		reader.mu.Lock()
		defer reader.mu.Unlock()
		return len(reader.networks[cfg.ID].remote) == 0
	})
}
