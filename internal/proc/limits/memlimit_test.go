package limits

import (
	"context"
	"errors"
	"math"
	"runtime"
	"runtime/debug"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/proc/budget"
)

// TestMemoryRunsShortAndRecovers: the end of a shortage is noticed although the process is idle.
func TestMemoryRunsShortAndRecovers(t *testing.T) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(math.MaxInt64))
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		watchHeap(ctx, func() uint64 { return leastAvailable })
	}()
	defer func() { cancel(); <-ended }()
	await := func(short bool) {
		t.Helper()
		for end := time.Now().Add(time.Minute); budget.MemoryShort() != short; time.Sleep(time.Millisecond) {
			if time.Now().After(end) {
				t.Fatalf("short is still %v", !short)
			}
		}
	}
	held := make([]byte, leastAvailable/2)
	runtime.GC()
	await(true)
	if clients, swarm := budget.Published.AdmitMemory(), budget.Swarm.AdmitMemory(); !errors.Is(clients, budget.ErrMemory) || swarm != nil {
		t.Errorf("clients: %v; swarm: %v", clients, swarm)
	}
	runtime.KeepAlive(held)
	await(false)
	if err := budget.Published.AdmitMemory(); err != nil {
		t.Error(err)
	}
}
