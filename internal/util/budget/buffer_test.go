package budget

import (
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

const (
	testMemory = 256 << 20
	testLeast  = 32 << 10
	testWanted = 4 << 20
)

// A testQueue is always full if it is stalled, and otherwise empty.
type testQueue struct {
	Buffer
	size    atomic.Int64
	held    atomic.Int64
	stalled bool
	sends   bool
	rtt     time.Duration
}

func (q *testQueue) Sizes() (int, int)                { return testLeast, testWanted }
func (q *testQueue) RoundTrip() (time.Duration, bool) { return q.rtt, q.sends }
func (q *testQueue) Queued() int                      { return int(q.held.Load()) }

func (q *testQueue) Limit(size int, _ bool) {
	q.size.Store(int64(size))
	if q.stalled {
		q.held.Store(max(q.held.Load(), int64(size)))
	}
}

// inBudget runs test in virtual time, and checks that all memory is returned afterwards.
func inBudget(t *testing.T, test func(open func(stalled bool) *testQueue)) {
	SetAvailable(testMemory)
	defer SetAvailable(0)
	defer lastForMemory.Store(nil)
	defer refused[Proxy].Store(refused[Proxy].Load())
	synctest.Test(t, func(t *testing.T) {
		var all []*testQueue
		test(func(stalled bool) *testQueue {
			q := &testQueue{stalled: stalled}
			q.Init(q, true)
			all = append(all, q)
			return q
		})
		for _, q := range all {
			q.Close()
			q.held.Store(0)
		}
		time.Sleep(2 * idleTime)
		if total, grown := buffers.total.Load(), buffers.growth(); total != 0 || grown != (growth{}) || KernelBuffers() != 0 || buffers.sweeping.Load() {
			t.Errorf("after the last connection %d bytes are charged, %d of them to the pool", total, grown)
		}
	})
}

func TestStalledBuffersLeaveRoom(t *testing.T) {
	inBudget(t, func(open func(bool) *testQueue) {
		var held int64
		for range 3000 {
			q := open(true)
			if err := errors.Join(Proxy.AdmitMemory(), q.Moved(300<<10)); err != nil {
				t.Error(err)
				return
			}
			held += q.held.Load()
		}
		if want := 3000*testLeast + poolSize()/4; held > want {
			t.Errorf("stalled buffers hold %d bytes, want at most %d", held, want)
		}
		next := open(false)
		for range 1000 {
			next.Moved(128 << 10)
		}
		if size := next.size.Load(); size != testWanted {
			t.Errorf("the next connection's buffer has %d bytes", size)
		}
	})
}

func TestFullBudgetRefuses(t *testing.T) {
	inBudget(t, func(open func(bool) *testQueue) {
		first := open(true)
		first.Moved(firstUpdate)
		admitted := 0
		for ; admitted < 1e4 && Proxy.AdmitMemory() == nil; admitted++ {
			open(true).Moved(firstUpdate)
		}
		time.Sleep(2 * stallTime)
		late := 0 // admitted while they were idle
		for late < 1e4 && open(true).Moved(firstUpdate) == nil {
			late++
		}
		if (admitted+late)*(testLeast+bufferOverhead) > testMemory/4*3 {
			t.Errorf("%d connections were admitted, and %d more could fill their buffers", admitted, late)
		}
		if err := first.Moved(1 << 20); err != nil {
			t.Errorf("an old connection: %v", err)
		}
	})
}

// A crowd that was admitted while it was idle may exceed the limit as long as it makes progress, but not the memory.
func TestMovingCrowdIsNotReset(t *testing.T) {
	inBudget(t, func(open func(bool) *testQueue) {
		var crowd []*testQueue
		for q := open(true); len(crowd) < 1e4 && q.Moved(firstUpdate) == nil; q = open(true) {
			if crowd = append(crowd, q); len(crowd)%500 == 0 {
				time.Sleep(2 * idleTime)
				for _, q := range crowd {
					q.Moved(1)
				}
			}
		}
		if got := Buffers(); got>>20 != (testMemory-ownMemory)>>20 {
			t.Errorf("the first reset came at %d MiB", got>>20)
		}
	})
}

func TestEmptyBuffersResetNobody(t *testing.T) {
	inBudget(t, func(open func(bool) *testQueue) {
		buffers.sweeping.Store(true) // the sweep is late, as on a busy machine
		defer buffers.sweeping.Store(false)
		for i := range testMemory / testLeast {
			if err := open(false).Moved(firstUpdate); err != nil {
				t.Errorf("buffer %d: %v", i, err)
				return
			}
		}
	})
}

func TestIdleBuffersReturnTheirMemory(t *testing.T) {
	inBudget(t, func(open func(bool) *testQueue) {
		all := make([]*testQueue, 21)
		for i := range all {
			all[i] = open(false)
			all[i].Moved(1 << 30)
		}
		// Sweeps end when memory is no longer scarce, so all buffers have to become idle in the same sweep.
		synctest.Wait()
		for _, q := range all {
			q.Moved(1)
		}
		first := all[0]
		time.Sleep(2 * idleTime)
		if grown := buffers.grown[short].Load(); grown != 0 || first.size.Load() != testLeast {
			t.Errorf("idle buffers have reserved %d bytes", grown)
		}
		if first.Moved(firstUpdate); first.size.Load() != testWanted {
			t.Errorf("after its pause a buffer has %d bytes", first.size.Load())
		}
	})
}

// Four flows in slow start get their sizes at once, and keep them in a pause while other buffers are swept.
func TestLongLinesNeedNoProof(t *testing.T) {
	inBudget(t, func(open func(bool) *testQueue) {
		for range 100 {
			open(true).Moved(firstUpdate)
		}
		for i := range 4 {
			q := open(false)
			q.rtt = 100 * time.Millisecond
			q.Moved(firstUpdate)
			time.Sleep(3 * idleTime)
			if size := q.size.Load(); size != testWanted {
				t.Errorf("flow %d has %d bytes", i, size)
			}
		}
	})
}

func TestStalledLongLinesLeaveRoom(t *testing.T) {
	inBudget(t, func(open func(bool) *testQueue) {
		var q *testQueue
		for range 1000 {
			q = open(true)
			q.rtt, q.sends = 100*time.Millisecond, true
			q.Moved(300 << 10)
		}
		if grown := buffers.grown[longOut].Load(); grown > poolSize()/2 {
			t.Errorf("stalled buffers have grown by %d bytes", grown)
		}
		time.Sleep(2 * idleTime)
		if q.Moved(1 << 30); q.size.Load() != testWanted {
			t.Errorf("a buffer that carries much has %d bytes", q.size.Load())
		}
	})
}

func TestClosedBufferCountsUntilItIsEmpty(t *testing.T) {
	inBudget(t, func(open func(bool) *testQueue) {
		q := open(true)
		q.Moved(1 << 30)
		q.Close()
		time.Sleep(time.Minute)
		if got := KernelBuffers(); got != testWanted {
			t.Errorf("%d bytes are charged", got)
		}
	})
}
