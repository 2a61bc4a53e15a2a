package splice

import (
	"io"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// A statusEnd is a fakeEnd whose status the test sets.
type statusEnd struct {
	fakeEnd
	mu     sync.Mutex
	status Status
	asked  int
}

func (e *statusEnd) Status() Status {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.asked++
	return e.status
}

func (e *statusEnd) set(s Status) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.status = s
}

// Resets as a stack shows them: before the peer's FIN, and after it.
var (
	resetEarly    = Status{Ended: true, Failed: true}
	resetAfterFIN = Status{Ended: true, HasFIN: true}
)

// withPair runs a test in virtual time. In each test A fails, or sends to B.
func withPair(t *testing.T, name string, test func(t *testing.T, p *Pair, a, b *statusEnd)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			a, b := &statusEnd{fakeEnd: newFakeEnd()}, &statusEnd{fakeEnd: newFakeEnd()}
			p := &Pair{A: a, B: b}
			defer p.Reset()
			test(t, p, a, b)
		})
	})
}

// after waits, and checks what the peer of an end has seen meanwhile.
func (e *statusEnd) after(t *testing.T, d time.Duration, want string) {
	t.Helper()
	time.Sleep(d)
	if got := e.seen(); got != want {
		t.Errorf("after %v the peer has seen %q, want %q", d, got, want)
	}
}

// readSlowly lets the peer of an end acknowledge a byte ten times a second.
func (e *statusEnd) readSlowly(bytes int) {
	for ; bytes > 0; bytes-- {
		e.set(Status{Unacked: bytes})
		time.Sleep(100 * time.Millisecond)
	}
}

func TestResetsThatNoCallReports(t *testing.T) {
	withPair(t, "B does not read", func(t *testing.T, p *Pair, a, b *statusEnd) {
		b.set(Status{Unacked: 1 << 20})
		p.Copied(1 << 20)
		b.after(t, time.Hour, "")
		a.set(resetEarly)
		b.after(t, time.Second, "reset close ")
	})
	withPair(t, "B has had the FIN", func(t *testing.T, p *Pair, a, b *statusEnd) {
		p.Finish(SideB, io.EOF)
		b.after(t, 30*time.Second, "fin ")
		a.set(resetAfterFIN)
		b.after(t, 800*time.Millisecond, "reset close ")
	})
	withPair(t, "B does not read data that has a FIN", func(t *testing.T, p *Pair, a, b *statusEnd) {
		b.set(Status{Unacked: 1 << 20})
		a.set(resetAfterFIN)
		p.Copied(1 << 20)
		b.after(t, time.Second, "reset close ")
	})
	withPair(t, "this process closes A", func(t *testing.T, p *Pair, a, b *statusEnd) {
		p.Finish(SideB, io.EOF)
		a.set(Status{Closed: true})
		b.after(t, time.Second/2, "fin reset close ")
	})
}

func TestLastDataPrecedesReset(t *testing.T) {
	withPair(t, "B acknowledges it", func(t *testing.T, p *Pair, a, b *statusEnd) {
		b.set(Status{Unacked: 12000})
		p.Finish(SideB, syscall.ECONNRESET)
		b.readSlowly(10)
		b.after(t, 0, "")
		b.set(Status{})
		b.after(t, 50*time.Millisecond, "reset close ")
		p.Wait()
	})
	withPair(t, "it is lost again and again", func(t *testing.T, p *Pair, a, b *statusEnd) {
		b.set(Status{Unacked: 12000, InFlight: true})
		p.Finish(SideB, syscall.ECONNRESET)
		b.after(t, 9*time.Second, "")
		b.after(t, 2*time.Second, "reset close ")
	})
	withPair(t, "this process is slow to copy it", func(t *testing.T, p *Pair, a, b *statusEnd) {
		p.Fail(SideA)
		b.after(t, 3*time.Second, "")
		p.Finish(SideB, syscall.ECONNRESET)
		b.after(t, 0, "reset close ")
	})
	withPair(t, "bulk data leaves time for a second proxy", func(t *testing.T, p *Pair, a, b *statusEnd) {
		b.set(Status{Unacked: 1 << 20, InFlight: true})
		p.Finish(SideB, syscall.ECONNRESET)
		b.after(t, 400*time.Millisecond, "")
		b.after(t, 200*time.Millisecond, "reset close ")
	})
	withPair(t, "bulk data passes a small buffer", func(t *testing.T, p *Pair, a, b *statusEnd) {
		b.set(Status{Unacked: 12000, InFlight: true})
		p.Fail(SideA)
		p.Copied(1 << 20)
		b.after(t, 1700*time.Millisecond, "reset close ")
	})
	withPair(t, "B is too slow for truncated data", func(t *testing.T, p *Pair, a, b *statusEnd) {
		b.set(Status{Unacked: 12000})
		p.Finish(SideB, syscall.ECONNRESET)
		b.readSlowly(17)
		b.after(t, 0, "reset close ")
	})
	withPair(t, "complete data takes its time", func(t *testing.T, p *Pair, a, b *statusEnd) {
		a.set(resetAfterFIN)
		b.set(Status{Unacked: 12000})
		p.Finish(SideB, io.EOF)
		b.readSlowly(1000)
		b.after(t, 0, "fin ")
	})
}

// A kernel forgets a closed connection after a minute, and then answers a keepalive with a reset.
func TestForgottenEndIsNoFailure(t *testing.T) {
	withPair(t, "B pauses in the data", func(t *testing.T, p *Pair, a, b *statusEnd) {
		a.set(Status{HasFIN: true})
		b.set(Status{Unacked: 1 << 20})
		p.Copied(1 << 20)
		time.Sleep(10 * time.Second)
		a.set(resetAfterFIN)
		b.after(t, 10*time.Second, "")
		b.set(Status{})
		p.Finish(SideB, io.EOF)
		b.after(t, time.Second, "fin close ")
	})
	withPair(t, "B may not have read the data", func(t *testing.T, p *Pair, a, b *statusEnd) {
		p.Finish(SideB, io.EOF)
		time.Sleep(time.Minute)
		a.set(resetAfterFIN)
		b.after(t, time.Minute, "fin ")
	})
}

// A closed socket answers a heartbeat with a reset.
func TestHeartbeatCutsNoCompleteData(t *testing.T) {
	provoke := func(p *Pair, a, b *statusEnd) {
		a.set(Status{Ended: true, HasFIN: true, Unacked: 1})
		b.set(Status{Unacked: 1 << 20})
		p.Finish(SideB, io.EOF)
	}
	withPair(t, "B pauses", func(t *testing.T, p *Pair, a, b *statusEnd) {
		provoke(p, a, b)
		b.after(t, time.Hour, "fin ")
		b.set(Status{})
		b.after(t, time.Second, "close ")
	})
	withPair(t, "B goes on writing", func(t *testing.T, p *Pair, a, b *statusEnd) {
		provoke(p, a, b)
		p.Finish(SideA, WriteError{syscall.EPIPE})
		b.after(t, 4*time.Second, "fin ")
		b.after(t, 2*time.Second, "reset close ")
	})
	withPair(t, "B has all data", func(t *testing.T, p *Pair, a, b *statusEnd) {
		provoke(p, a, b)
		b.set(Status{})
		b.after(t, time.Second/2, "fin reset close ")
	})
}

func TestIdlePairIsNotChecked(t *testing.T) {
	withPair(t, "after bulk data", func(t *testing.T, p *Pair, a, b *statusEnd) {
		p.Copied(1 << 20)
		time.Sleep(time.Minute)
		p.Copied(100)
		time.Sleep(time.Minute)
		a.mu.Lock()
		defer a.mu.Unlock()
		if a.asked != 1 {
			t.Errorf("%d checks, want 1", a.asked)
		}
	})
	withPair(t, "long after a FIN", func(t *testing.T, p *Pair, a, _ *statusEnd) {
		p.Finish(SideB, io.EOF)
		time.Sleep(time.Hour)
		a.mu.Lock()
		defer a.mu.Unlock()
		if a.asked > 100 {
			t.Errorf("%d checks, want 100 at most", a.asked)
		}
	})
}
