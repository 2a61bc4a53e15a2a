package e2e

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

const (
	// stallLimit only detects hangs. It allows for six retransmission timeouts in a row.
	stallLimit = 20 * time.Second
	// lostResetLimit allows for a reset that a full queue drops on its way to a proxy, whose keepalives begin after one
	// or two minutes. Such a reset counts as late.
	lostResetLimit = 140 * time.Second
)

var streamRoles = [2]string{"client", "server"}

// streamKeepAlive finds a reset that a full queue has dropped, which happens without ovnd too. A proxy that has not
// passed a reset on answers the probes, so they do not hide that.
var streamKeepAlive = net.KeepAliveConfig{Enable: true, Idle: 5 * time.Second, Interval: time.Second, Count: 100}

// A streamRun is one history on one connection.
type streamRun struct {
	ends    [2]*streamEnd
	resetAt atomic.Pointer[time.Time]

	abort   sync.Once
	failure streamFailure // the first one
	// resetTook is the time from an end's reset until both scripts have ended.
	resetTook time.Duration
}

// A streamEnd runs a script on a socket.
type streamEnd struct {
	run    *streamRun
	peer   *streamEnd
	role   string
	script streamScript
	conn   *net.TCPConn
	raw    syscall.RawConn
	offset int64      // of its stream in the pattern
	random *rand.Rand // for its sender
	sender chan error // the result of "start sending"; nil if none is due
	notes  []string

	meetings, done       chan struct{}
	step, sent, received atomic.Int64
	urgentAt             atomic.Int64 // the ordinary bytes before its urgent byte
	finished             atomic.Bool  // it has sent a FIN
}

// runStream plays a history on the client's and the server's socket, and closes them. It calls idle each second
// while it only waits for a reset that is overdue.
func runStream(h streamHistory, conns [2]*net.TCPConn, idle func()) *streamRun {
	r := &streamRun{}
	for i, conn := range conns {
		raw, _ := conn.SyscallConn()                 // it fails only for nil
		_ = conn.SetKeepAliveConfig(streamKeepAlive) // the steps notice a broken socket
		r.ends[i] = &streamEnd{
			run: r, role: streamRoles[i], script: h.scripts[i], conn: conn, raw: raw,
			offset: rand.Int64N(patternPeriod), random: rand.New(rand.NewPCG(uint64(h.number), uint64(i))),
			meetings: make(chan struct{}), done: make(chan struct{}),
		}
	}
	r.ends[0].peer, r.ends[1].peer = r.ends[1], r.ends[0]
	for _, e := range r.ends {
		go e.play()
	}
	r.watch(idle)
	if at := r.resetAt.Load(); at != nil {
		r.resetTook = time.Since(*at)
	}
	for _, conn := range conns {
		conn.Close()
	}
	return r
}

func (r *streamRun) beginReset() { r.resetAt.Store(new(time.Now())) }

// watch waits for both ends. It aborts them if they make no progress, or go on for too long after a reset.
func (r *streamRun) watch(idle func()) {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	progress, since := int64(0), time.Now()
	for waiting := r.ends[:]; len(waiting) > 0; {
		select {
		case <-waiting[0].done:
			waiting = waiting[1:]
		case <-tick.C:
			switch now, resetAt := r.ends[0].progress()+r.ends[1].progress(), r.resetAt.Load(); {
			case resetAt != nil && time.Since(*resetAt) > lostResetLimit:
				r.fail(streamFailure{"the reset does not arrive", r.positions()})
			case resetAt != nil:
				if time.Since(*resetAt) > streamKeepAlive.Idle {
					idle()
				}
			case now != progress:
				progress, since = now, time.Now()
			case time.Since(since) > stallLimit:
				r.fail(streamFailure{"stall", r.positions()})
			}
		}
	}
}

// fail records the first failure, and ends both scripts.
func (r *streamRun) fail(f streamFailure) {
	r.abort.Do(func() {
		r.failure = f
		for _, e := range r.ends {
			_ = resetConn(e.conn) // its script may have closed it
		}
	})
}

func (r *streamRun) positions() string { return r.ends[0].position() + "; " + r.ends[1].position() }

// outcome returns the notes of both ends.
func (r *streamRun) outcome() string {
	return fmt.Sprintf("the client saw [%s], the server [%s]", strings.Join(r.ends[0].notes, ", "), strings.Join(r.ends[1].notes, ", "))
}

// bothWereReset reports whether a reset was all that each end saw.
func (r *streamRun) bothWereReset() bool {
	return !slices.ContainsFunc(r.ends[:], func(e *streamEnd) bool { return len(e.notes) != 1 || !strings.HasPrefix(e.notes[0], sawReset) })
}

func (e *streamEnd) progress() int64 { return e.step.Load() + e.sent.Load() + e.received.Load() }

func (e *streamEnd) position() string {
	where := "at its end"
	if i := int(e.step.Load()); i < len(e.script) {
		where = fmt.Sprintf("in step %d (%v)", i+1, e.script[i])
	}
	return fmt.Sprintf("the %s is %s, has sent %d and received %d", e.role, where, e.sent.Load(), e.received.Load())
}

// play runs the script until a step fails.
func (e *streamEnd) play() {
	defer close(e.done)
	for _, step := range e.script {
		if err := streamVerbs[step.verb](e, step.n); err != nil {
			e.noteError(step, err)
			return
		}
		e.step.Add(1)
	}
}

// noteError notes a reset with its step, so that a reset that overtakes data differs from the kernel's. Any other error is a failure.
func (e *streamEnd) noteError(step streamStep, err error) {
	if err == io.EOF && e.sender != nil && !e.peer.finished.Load() {
		// The kernel reports a reset to only one call. If that is a write, a read sees an EOF.
		_ = e.conn.SetWriteDeadline(time.Now().Add(fullAfter)) // after a true FIN the write may go on
		if sendErr := e.finishSending(0); errors.Is(sendErr, syscall.ECONNRESET) {
			err = sendErr
		}
	}
	failure, isFailure := errors.AsType[streamFailure](err)
	switch {
	case isFailure:
	case errors.Is(err, syscall.ECONNRESET), errors.Is(err, syscall.EPIPE) && e.peer.finished.Load():
		// After a FIN the kernel reports a reset as EPIPE. Whether the FIN came first can be a race.
		e.notes = append(e.notes, fmt.Sprintf("%s in %q", sawReset, step.verb))
		return
	case errors.Is(err, io.EOF) && e.peer.finished.Load():
		failure.kind = "FIN before all data"
	case errors.Is(err, io.EOF), errors.Is(err, syscall.EPIPE):
		failure.kind = "a FIN that nobody sent"
	default:
		failure = streamFailure{"error", err.Error()}
	}
	failure.detail = strings.TrimPrefix(failure.detail+"; "+e.position(), "; ")
	e.run.fail(failure)
}
