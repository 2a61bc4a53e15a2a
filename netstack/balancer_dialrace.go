package netstack

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"

	"gvisor.dev/gvisor/pkg/waiter"

	"github.com/ovnd/ovnd/internal/stacklink"
	"github.com/ovnd/ovnd/internal/wait/wakeup"
)

const (
	// maxTries is the number of backends to dial at the same time for one connection.
	maxTries = 8
	// minTryDelay is the shortest delay before dialing the next backend.
	minTryDelay = 20 * time.Millisecond
	// lastTryTimeouts is how many dial timeouts a backend gets if no other is left: 12 s, and so four SYNs.
	lastTryTimeouts = 8
)

// errSilent is the result of a handshake that still runs at its deadline.
var errSilent = fmt.Errorf("no answer: %w", syscall.ETIMEDOUT)

// A race dials the backends of one connection one after the other, until one answers.
// Before it dials the next it waits only for a delay, which gets shorter each time,
// instead of a timeout. So many unresponsive backends delay a client hardly longer than
// one does. RFC 8305 (Happy Eyeballs) does the same with addresses.
//
// When no backend is left, the race goes on waiting for the silent ones. A busy node answers
// late, and a reset would tell the client that nothing listens.
//
// The guests of one manager do not race each other. If one is silent, the manager is probably paused or busy, and would
// later pass all SYNs on. Each would become a connection to an application.
type race struct {
	b         *Balancer
	selection *selection
	client    netip.Addr    // zero for a published port
	outsider  outsider      // of a published port
	picked    *try          // the next to start: selected by dialLocal, or to be dialed again
	tries     []*try        // in the order of their start
	due       time.Time     // when to dial the next backend
	done      bool          // no backend is left
	wake      chan struct{} // a handshake has ended
	last      error         // of a backend that did not accept the connection
}

// A try is the handshake with one backend. It takes the first of three ways that is possible: from the client's own
// address (own; see balancer_outsider.go), without packets into a sandbox of this node (local), or through the stack.
type try struct {
	*side            // nil if local or own is set
	local *localConn // connection to a backend in a sandbox of this node
	own   *ownDial

	ownRefused bool  // the backend has refused a handshake from the client's address
	err        error // of a handshake through the stack; gVisor clears it when it is read

	backend  *backend
	to       netip.AddrPort
	begun    time.Time
	deadline time.Time
	overdue  bool // it has missed a deadline, and its backend has counted that
	event    waiter.Entry

	header  []byte         // of the PROXY protocol, or nil
	client  netip.Addr     // the client of a VIP that its SYN names, the mark for a header, or zero
	shown   netip.AddrPort // the client of a published port that its SYN names, or zero
	clients *clientTable   // has the try by its port; may be nil
	port    uint16
}

// newRace returns a race between the backends of a selection, which may be nil.
func (b *Balancer) newRace(a *selection) *race {
	return &race{b: b, selection: a, done: a == nil, wake: make(chan struct{}, 1)}
}

// noWait is a context that has ended.
var noWait = func() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}()

// dialLocal returns the connection to the next backend if it is in a sandbox of this node
// and answers at once. Otherwise the caller must call run. dialLocal does not block.
func (r *race) dialLocal() *try {
	now := time.Now()
	t := r.pick(now)
	if t == nil {
		return nil
	}
	ok, err := t.startLocal(noWait, r)
	if !ok {
		r.picked = t
		return nil
	}
	r.started(t, err)
	return r.reap(now)
}

// run dials backends in turn until one answers. The caller owns the connection in the
// result.
func (r *race) run(ctx context.Context) (*try, error) {
	b := r.b
	defer func() { b.background.add(r.tries) }()
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		r.ask(ctx, time.Now())
		if won := r.reap(time.Now()); won != nil {
			return won, nil // a local backend answers at once
		}
		if len(r.tries) == 0 {
			if r.hasMore() {
				continue
			}
			return nil, errors.Join(errNoBackend, r.last)
		}
		timer.Reset(time.Until(r.next()))
		select {
		case <-r.wake:
		case <-timer.C:
		case <-ctx.Done(): // the client has given up; the backend has not failed
			return nil, ctx.Err()
		case <-b.done:
			return nil, net.ErrClosed
		}
		if won := r.reap(time.Now()); won != nil {
			return won, nil
		}
	}
}

// ask dials the next backend if its time has come.
func (r *race) ask(ctx context.Context, now time.Time) {
	for r.isDue(now) {
		if t := r.pick(now); t != nil {
			r.started(t, t.start(ctx, r))
		}
	}
}

// isDue reports whether it is time to dial the next backend.
func (r *race) isDue(now time.Time) bool {
	return r.hasMore() && len(r.tries) < maxTries && !now.Before(r.due)
}

// hasMore reports whether a backend may be left to dial.
func (r *race) hasMore() bool { return !r.done || r.picked != nil }

// pick returns a try of the next backend, or nil if none is left.
func (r *race) pick(now time.Time) *try {
	if t := r.picked; t != nil || r.done {
		r.picked = nil
		return t
	}
	r.selection.awaited = nil
	var until time.Time
	for _, t := range slices.Backward(r.tries) {
		if t.backend.isGuest && now.Before(t.deadline) {
			r.selection.awaited, until = append(r.selection.awaited, t.backend), t.deadline
		}
	}
	bk, addr, ok := r.selection.next()
	if !ok {
		r.done, r.due = until.IsZero(), until
		return nil
	}
	header, mark := r.outsider.headerFor(bk)
	return &try{
		backend: bk, to: addr, begun: now, deadline: now.Add(r.b.cfg.DialTimeout),
		client: cmp.Or(r.client, mark), shown: r.outsider.shownTo(bk), header: header,
	}
}

// started records a try whose start returned err.
func (r *race) started(t *try, err error) {
	if err != nil {
		r.failed(t, err)
		return
	}
	r.tries = append(r.tries, t)
	// The delay is two fifths of the dial timeout, and halves with each further try that is under way.
	r.due = t.begun.Add(max(r.b.cfg.DialTimeout*2/5>>(len(r.tries)-1), minTryDelay))
}

// startLocal is start for a backend in a sandbox of this node. ok is false if the connection
// must use packets.
func (t *try) startLocal(ctx context.Context, r *race) (ok bool, err error) {
	if t.shown.IsValid() { // only a packet can name the client
		return false, nil
	}
	t.local, ok, err = r.b.local.race(ctx, r.b.own(), t.to, lastTryTimeouts*r.b.cfg.DialTimeout, r.notify)
	return ok, err
}

// start begins the handshake. r.wake reports the end, unless start returns the result.
func (t *try) start(ctx context.Context, r *race) error {
	if dial := r.outsider.dialerOf(t.backend); dial != nil && !t.ownRefused {
		t.own = r.outsider.start(dial, t.to.Port(), r.notify)
		return nil
	}
	ok, err := t.startLocal(ctx, r)
	if ok {
		return err
	}
	t.side = &side{}
	t.event = waiter.NewFunctionEntry(connectEvents, func(waiter.EventMask) { r.notify() })
	t.queue.EventRegister(&t.event)
	t.ep, err = r.b.dialer.startTCP(&t.queue, r.b.own(), t.to, func(port uint16) { r.b.clients.add(t, port) })
	return err
}

func (r *race) notify() { wakeup.Signal(r.wake) }

// next returns the time of the next action, if no handshake ends before.
func (r *race) next() time.Time {
	next := slices.MinFunc(r.tries, func(a, b *try) int { return a.deadline.Compare(b.deadline) }).deadline
	if r.hasMore() && len(r.tries) < maxTries && r.due.Before(next) {
		next = r.due
	}
	return next
}

// reap removes the tries that have ended, and returns the one that succeeded, if any.
func (r *race) reap(now time.Time) (won *try) {
	r.tries = slices.DeleteFunc(r.tries, func(t *try) bool {
		if won != nil {
			return false
		}
		ended, err := t.result(now)
		switch {
		case !ended:
			return false
		case errors.Is(err, errSilent) && r.isDue(now):
			return false // the node was paused: ask has to find out first whether another backend is left
		case errors.Is(err, errSilent) && r.waitsFor(t, now):
			t.extend(now.Add(r.b.cfg.DialTimeout))
			return false
		case errors.Is(err, syscall.ECONNREFUSED) && t.hasOtherWay():
			// picked has room for one try.
			if r.picked != nil {
				r.notify() // its turn comes next
				return false
			}
			t.takeOtherWay()
			r.picked, r.due = t, now
		case err != nil:
			r.failed(t, err)
			r.due = now // the next at once
		default:
			t.unregister()
			t.backend.answered(t.roundTrip(now))
			won = t
		}
		return true
	})
	return won
}

// waitsFor reports whether a silent backend gets more time.
func (r *race) waitsFor(t *try, now time.Time) bool {
	return r.done && t.backend.serving.Load() && now.Sub(t.begun) < lastTryTimeouts*r.b.cfg.DialTimeout
}

// extend gives a silent backend a new deadline. Other connections skip it meanwhile.
func (t *try) extend(deadline time.Time) {
	if !t.overdue {
		t.backend.failed(true)
	}
	t.deadline, t.overdue = deadline, true
}

// roundTrip returns the duration of a handshake that has ended, or 0 if that says nothing about the path.
func (t *try) roundTrip(now time.Time) time.Duration {
	if t.overdue {
		return 0
	}
	return now.Sub(t.begun)
}

// failed counts a backend that did not accept the connection.
func (r *race) failed(t *try, err error) {
	t.fail(err)
	r.last = fmt.Errorf("%s: %w", t.to, err)
}

// fail ends an unsuccessful try.
func (t *try) fail(err error) {
	t.unregister()
	t.abort()
	if !t.overdue {
		t.backend.failed(errors.Is(err, syscall.ETIMEDOUT))
	}
}

// unregister stops the events of the handshake.
func (t *try) unregister() {
	if t.side != nil {
		t.queue.EventUnregister(&t.event)
	}
	if t.clients != nil {
		t.clients.remove(t)
	}
}

func (t *try) abort() {
	switch {
	case t.own != nil:
		t.own.abort()
	case t.local != nil:
		t.local.reset()
	case t.side != nil && t.ep != nil:
		t.ep.Abort()
	}
}

// result reports whether the handshake has ended, and its error.
func (t *try) result(now time.Time) (ended bool, err error) {
	switch {
	case t.own != nil:
		ended, err = t.own.result()
	case t.local != nil:
		ended, err = t.local.result()
	case t.ep.Readiness(connectEvents) != 0:
		if t.err == nil {
			t.err = stacklink.ToError(t.ep.LastError())
		}
		ended, err = true, t.err
	}
	if ended || now.Before(t.deadline) {
		return ended, err
	}
	return true, errSilent
}

// backgroundDials are handshakes that lost their race. They continue in order to detect
// unresponsive backends, which then get no connections for a while.
type backgroundDials struct {
	mu  sync.Mutex
	all []*try
}

func (l *backgroundDials) add(tries []*try) {
	if len(tries) == 0 {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.all = append(l.all, tries...)
}

// reap removes the tries that have ended.
func (l *backgroundDials) reap(now time.Time) {
	l.mu.Lock()
	tries := l.all
	l.all = nil
	l.mu.Unlock()
	l.add(slices.DeleteFunc(tries, func(t *try) bool {
		ended, err := t.result(now)
		switch {
		case !ended:
			return false
		case err != nil:
			t.fail(err)
		default:
			t.unregister()
			t.backend.answered(0)
			t.abort()
		}
		return true
	}))
}
