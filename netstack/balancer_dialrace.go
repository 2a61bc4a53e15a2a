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

	"github.com/ovnd/ovnd/internal/tcp/eyeballs"
	"github.com/ovnd/ovnd/netstack/stacklink"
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

// A race is the [eyeballs.Dialer] for the backends of one connection. The head start gets shorter with each try, so
// many unresponsive backends delay a client hardly longer than one does.
//
// When no backend is left, the race goes on waiting for the silent ones. A busy node answers
// late, and a reset would tell the client that nothing listens.
//
// The guests of one manager do not race each other. If one is silent, the manager is probably paused or busy, and would
// later pass all SYNs on. Each would become a connection to an application.
type race struct {
	eyeballs.Race[*try]
	b         *Balancer
	ctx       context.Context // of run
	selection *selection
	client    netip.Addr // zero for a published port
	outsider  outsider   // of a published port
	picked    *try       // the next to start: selected by dialLocal, or to be dialed again
	done      bool       // no backend is left
	last      error      // of a backend that did not accept the connection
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
	r := &race{b: b, ctx: noWait, selection: a, done: a == nil}
	r.Race = eyeballs.NewRace(r, maxTries)
	return r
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
	ok, err := t.startLocal(r)
	if !ok {
		r.picked = t
		return nil
	}
	r.started(t, err)
	won, _ := r.Reap(now)
	return won
}

// run dials backends in turn until one answers. The caller owns the connection in the
// result.
func (r *race) run(ctx context.Context) (*try, error) {
	r.ctx = ctx
	won, ok := r.Run(ctx.Done(), r.b.done)
	r.b.background.add(r.Tries)
	switch {
	case ok:
		return won, nil
	case len(r.Tries) == 0:
		return nil, errors.Join(errNoBackend, r.last)
	}
	return nil, cmp.Or(ctx.Err(), net.ErrClosed)
}

// HasMore implements [eyeballs.Dialer].
func (r *race) HasMore() bool { return !r.done || r.picked != nil }

// Start implements [eyeballs.Dialer].
func (r *race) Start(now time.Time) {
	if t := r.pick(now); t != nil {
		r.started(t, t.start(r))
	}
}

// pick returns a try of the next backend, or nil if none is left.
func (r *race) pick(now time.Time) *try {
	if t := r.picked; t != nil || r.done {
		r.picked = nil
		return t
	}
	r.selection.awaited = nil
	var until time.Time
	for _, t := range slices.Backward(r.Tries) {
		if t.backend.isGuest && now.Before(t.deadline) {
			r.selection.awaited, until = append(r.selection.awaited, t.backend), t.deadline
		}
	}
	bk, addr, ok := r.selection.next()
	if !ok {
		r.done, r.Due = until.IsZero(), until
		return nil
	}
	header, mark := r.outsider.headerFor(bk)
	return &try{
		backend: bk, to: addr, begun: now, deadline: now.Add(r.b.cfg.dialTimeout),
		client: cmp.Or(r.client, mark), shown: r.outsider.shownTo(bk), header: header,
	}
}

// started records a try whose start returned err.
func (r *race) started(t *try, err error) {
	if err != nil {
		r.failed(t, err)
		return
	}
	// The head start is two fifths of the dial timeout, and halves with each further try that is under way.
	r.Add(t, t.begun.Add(max(r.b.cfg.dialTimeout*2/5>>len(r.Tries), minTryDelay)))
}

// startLocal is start for a backend in a sandbox of this node. ok is false if the connection
// must use packets.
func (t *try) startLocal(r *race) (ok bool, err error) {
	if t.shown.IsValid() { // only a packet can name the client
		return false, nil
	}
	t.local, ok, err = r.b.local.race(r.ctx, r.b.own(), t.to, lastTryTimeouts*r.b.cfg.dialTimeout, r.Notify)
	return ok, err
}

// start begins the handshake. r.Wake reports the end, unless start returns the result.
func (t *try) start(r *race) error {
	if dial := r.outsider.dialerOf(t.backend); dial != nil && !t.ownRefused {
		t.own = r.outsider.start(dial, t.to.Port(), r.Notify)
		return nil
	}
	ok, err := t.startLocal(r)
	if ok {
		return err
	}
	t.side = &side{}
	t.event = waiter.NewFunctionEntry(connectEvents, func(waiter.EventMask) { r.Notify() })
	t.queue.EventRegister(&t.event)
	t.ep, err = r.b.dialer.startTCP(&t.queue, r.b.own(), t.to, func(port uint16) { r.b.clients.add(t, port) })
	return err
}

// Deadline implements [eyeballs.Dialer].
func (r *race) Deadline() time.Time {
	return slices.MinFunc(r.Tries, func(a, b *try) int { return a.deadline.Compare(b.deadline) }).deadline
}

// Check implements [eyeballs.Dialer].
func (r *race) Check(t *try, now time.Time) eyeballs.State {
	switch ended, err := t.result(now); {
	case !ended:
	case err == nil:
		t.unregister()
		t.backend.answered(t.roundTrip(now))
		return eyeballs.Connected
	case errors.Is(err, errSilent) && r.IsDue(now):
		// The node was paused. Start has to find out first whether another backend is left.
	case errors.Is(err, errSilent) && r.waitsFor(t, now):
		t.extend(now.Add(r.b.cfg.dialTimeout))
	case !errors.Is(err, syscall.ECONNREFUSED) || !t.hasOtherWay():
		r.failed(t, err)
		return eyeballs.Failed
	case r.picked != nil: // picked has room for one try, so t waits for the next round
		r.Notify()
	default:
		t.takeOtherWay()
		r.picked = t
		return eyeballs.Failed
	}
	return eyeballs.Running
}

// waitsFor reports whether a silent backend gets more time.
func (r *race) waitsFor(t *try, now time.Time) bool {
	return r.done && t.backend.serving.Load() && now.Sub(t.begun) < lastTryTimeouts*r.b.cfg.dialTimeout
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
