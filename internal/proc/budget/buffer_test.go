package budget

import (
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
	size     atomic.Int64
	held     atomic.Int64
	stalled  bool
	wasReset atomic.Bool
	rtt      time.Duration
}

func (q *testQueue) Sizes() (int, int)        { return testLeast, testWanted }
func (q *testQueue) RoundTrip() time.Duration { return q.rtt }
func (q *testQueue) Queued() int              { return int(q.held.Load()) }

func (q *testQueue) Limit(size int, _ bool) {
	q.size.Store(int64(size))
	if q.stalled {
		q.held.Store(max(q.held.Load(), int64(size)))
	}
}

// A testSender is a queue that sends to its peer.
type testSender struct{ *testQueue }

func sending(q *testQueue) *testQueue {
	q.Init(testSender{q}, true)
	return q
}

func (q testSender) Reset() {
	q.wasReset.Store(true)
	q.held.Store(0)
	q.Close()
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
		grown := [...]int64{short.grown.Load(), longIn.grown.Load(), longOut.grown.Load()}
		if Buffers() != 0 || grown != [3]int64{} || KernelBuffers() != 0 || sweeping.Load() {
			t.Errorf("after the last connection %d bytes are charged, %d of them to the pool", Buffers(), grown)
		}
		for range buffers.Range {
			t.Fatal("a closed buffer is still listed")
		}
	})
}

func TestStalledBuffersLeaveRoom(t *testing.T) {
	inBudget(t, func(open func(bool) *testQueue) {
		var held int64
		for range 3000 {
			q := open(true)
			if err := Proxy.AdmitMemory(); err != nil {
				t.Error(err)
				return
			}
			q.Moved(300 << 10)
			held += q.held.Load()
		}
		if want := int64(3000*testLeast + testMemory/32); held > want {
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

// Stalled connections stay up to the limit. Beyond it just enough of them are reset.
func TestFullBudgetRefuses(t *testing.T) {
	inBudget(t, func(open func(bool) *testQueue) {
		for admitted := 0; admitted < 1e4 && Proxy.AdmitMemory() == nil; admitted++ {
			sending(open(true)).Moved(firstUpdate)
		}
		before := Refused()["proxy"]
		if time.Sleep(2 * stallTime); Buffers()>>20 != 168 || Refused()["proxy"] != before {
			t.Errorf("the admitted connections hold %d MiB; refused: %v", Buffers()>>20, Refused())
		}
		for range 3000 { // admitted while they were idle
			sending(open(true)).Moved(firstUpdate)
		}
		if time.Sleep(idleTime); Buffers() > testMemory/4*3 || !MemoryShort() || Refused()["proxy"] == before {
			t.Errorf("with more stalled connections all hold %d MiB; refused: %v", Buffers()>>20, Refused())
		}
	})
}

// Far beyond the limit, no connection is reset that carries data, drains it, or has none.
func TestMovingCrowdIsNotReset(t *testing.T) {
	inBudget(t, func(open func(bool) *testQueue) {
		moving, draining, idle, stalled := sending(open(true)), sending(open(true)), sending(open(false)), sending(open(true))
		crowd := open(true)
		crowd.held.Store(10 * testMemory)
		for _, q := range []*testQueue{crowd, moving, draining, idle, stalled} {
			q.Moved(firstUpdate)
		}
		for range 5 {
			time.Sleep(stallTime - idleTime)
			moving.Moved(1)
			draining.held.Add(-1)
		}
		for name, q := range map[string]*testQueue{"moving": moving, "draining": draining, "idle": idle, "stalled": stalled} {
			if q.wasReset.Load() != (q == stalled) || q.size.Load() != testLeast/4 {
				t.Errorf("%s: reset %v, size %d", name, q.wasReset.Load(), q.size.Load())
			}
		}
	})
}

// Many connections that carry a little, and whose readers keep up, make no shortage.
func TestEmptyBuffersLeaveRoom(t *testing.T) {
	inBudget(t, func(open func(bool) *testQueue) {
		all := make([]*testQueue, 10_000)
		for i := range all {
			all[i] = open(false)
		}
		for range 3 {
			for _, q := range all {
				q.Moved(firstUpdate)
				if _, recently := RefusedRecently(); recently || MemoryShort() {
					t.Errorf("memory is short with %d MiB of empty buffers", Buffers()>>20)
					return
				}
			}
			time.Sleep(idleTime)
		}
	})
}

func TestThrottlingIsReported(t *testing.T) {
	inBudget(t, func(open func(bool) *testQueue) {
		q, before := open(false), Throttled()
		for _, short := range []bool{false, true} {
			if short {
				crowd := open(true)
				crowd.held.Store(testMemory)
				crowd.Moved(firstUpdate)
				time.Sleep(idleTime / 2)
			}
			q.Moved(testWanted)
			q.Moved(testWanted)
			if _, recently := RefusedRecently(); recently != short || (Throttled() > before) != short {
				t.Errorf("memory was short: %v; reported: %v, with %d bytes", short, recently, Throttled()-before)
			}
		}
	})
}

func TestBusyBuffersShareThePool(t *testing.T) {
	inBudget(t, func(open func(bool) *testQueue) {
		var all []*testQueue
		for range 100 {
			if len(all) < 40 {
				all = append(all, open(false))
			}
			for _, q := range all {
				q.Moved(16 << 20)
			}
			time.Sleep(idleTime / 4)
		}
		const share = testMemory / 6 / 40
		for i, q := range all {
			if size := q.size.Load(); size < share/4 || size > 4*share {
				t.Errorf("buffer %d has %d KiB, and an equal share is %d KiB", i, size>>10, share>>10)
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
		if grown := short.grown.Load(); grown != 0 || first.size.Load() != testLeast {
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
			q = sending(open(true))
			q.rtt = 100 * time.Millisecond
			q.Moved(300 << 10)
		}
		if grown := longOut.grown.Load(); grown > testMemory/16 {
			t.Errorf("stalled buffers have grown by %d bytes", grown)
		}
		time.Sleep(2 * idleTime)
		if q.Moved(1 << 30); q.size.Load() != testWanted {
			t.Errorf("a buffer that carries much has %d bytes", q.size.Load())
		}
	})
}

// Otherwise the reservations of new connections would get the last clients refused.
func TestNoCreditBeyondHalfOfTheLimit(t *testing.T) {
	inBudget(t, func(open func(bool) *testQueue) {
		for Buffers() <= limit()/2 {
			open(true).Moved(firstUpdate)
		}
		q := open(false)
		q.rtt = 100 * time.Millisecond
		if q.Moved(firstUpdate); q.size.Load() != testLeast {
			t.Errorf("a new buffer has %d bytes", q.size.Load())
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
