package udpflow

import (
	"bytes"
	"context"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/ovnd/ovnd/internal/udp/datagram"
)

// Limits of the bytes that wait for dials: of one flow, and of the process. A run counts as queueOverhead more.
const maxQueued, maxAllQueued, queueOverhead = 1 << 20, 8 << 20, 256

// MaxPrevious is the number of former destinations whose late answers still reach the client. It is more than one
// because several tasks may drain in quick succession.
const MaxPrevious = 4

var allQueued atomic.Int64

// ErrQueueFull means that too many datagrams wait for a dial.
var ErrQueueFull = errors.New("the flow's queue is full")

// A Conn is a connected datagram socket. Write must not wait for long: the caller has other flows.
type Conn = io.ReadWriteCloser

// A mover is an End whose flow may have to move to another peer, for example because a task drains. Its Listen
// may be called again.
type mover interface{ ShouldMove() bool }

// A RelayFlow carries the datagrams between one port of a client and one destination. Its creator sets Client, Lost and
// AnswerLost, and either End or Dial. The flow owns the connection.
type RelayFlow struct {
	Activity

	// End is the connection to the destination, if the creator can open it without waiting.
	End datagram.End
	// Dial opens the connection in a goroutine, and again if the flow moves. Datagrams wait in a queue meanwhile.
	Dial func(context.Context) (Conn, error)
	// Client sends the answers.
	Client datagram.Sender
	// Lost and AnswerLost get the datagrams that could not be sent to the destination and to the client.
	Lost, AnswerLost func(r datagram.Run, why error)
	// Count gets the size in bytes of the datagrams of both directions. It may be nil.
	Count func(bytes int)
	// Report gets the asynchronous errors, such as ICMP errors. It may be nil.
	Report func(error)
	// Ended is called once, after the last dial has returned. It may be nil.
	Ended func()
	// Fragile ends the flow at its first error, so that the client's next flow can choose another backend. Other
	// flows keep their source port after "port unreachable" and "too big", as a NAT does.
	Fragile bool
	// Brief keeps the shorter timeout of an unanswered flow, which suits pings.
	Brief bool
	// Patient keeps the flow after all ICMP errors, as the probes of traceroute need. It may be set at any time.
	Patient atomic.Bool

	relay interface {
		background(dial func())
		watchSocket(syscall.Conn) (stop func())
	}
	remove func()          // from the table
	ctx    context.Context // of dials; nil with End
	cancel context.CancelFunc

	mu       sync.Mutex
	end      datagram.End   // nil until the first dial has returned, and while a later one runs
	previous []datagram.End // from before the last moves; their late answers still pass
	unwatch  func()         // ends the counting of end's drops; may be nil
	ready    bool           // end is set, and the queue is empty
	dialing  bool
	queue    []datagram.Run
	queued   int   // its bytes
	err      error // why the flow has ended
}

func (f *RelayFlow) flow() *RelayFlow { return f }

// start connects a new flow.
func (f *RelayFlow) start() {
	if f.End != nil {
		f.connected(f.End, nil)
		return
	}
	f.mu.Lock()
	ended := f.err
	if ended == nil {
		f.dialLocked()
	}
	f.mu.Unlock()
	if ended != nil {
		f.connected(nil, ended)
	}
}

func (f *RelayFlow) dialLocked() {
	f.dialing = true
	f.relay.background(func() {
		c, err := f.Dial(f.ctx)
		if err != nil {
			f.connected(nil, err)
			return
		}
		f.connected(datagram.EndOf(c), nil)
	})
}

// connected takes the result of a dial, and empties the queue.
func (f *RelayFlow) connected(end datagram.End, err error) {
	if err != nil {
		f.finish(err)
	} else if f.adopt(end) {
		end.Listen(answers{f})
	}
	// New datagrams join the queue until takeQueue finds it empty, so none overtakes the ones that are sent here.
	var out datagram.Batch
	for {
		queue, ended := f.takeQueue()
		if len(queue) == 0 {
			return
		}
		for _, r := range queue {
			if ended != nil {
				f.Lost(r, ended)
			} else {
				f.pass(&out, end, r, f.Lost)
			}
		}
		out.Flush()
	}
}

// adopt makes end the flow's connection. If the flow has ended, it closes end and returns false.
func (f *RelayFlow) adopt(end datagram.End) bool {
	var unwatch func()
	if socket, ok := end.(syscall.Conn); ok {
		unwatch = f.relay.watchSocket(socket)
	}
	f.mu.Lock()
	isOpen := f.err == nil
	if isOpen {
		f.end, f.unwatch = end, unwatch
	}
	f.mu.Unlock()
	if !isOpen {
		closeEnd(end, unwatch)
	}
	return isOpen
}

// takeQueue empties the queue. If it was empty, the dial is over, and later datagrams bypass the queue.
func (f *RelayFlow) takeQueue() (queue []datagram.Run, ended error) {
	f.mu.Lock()
	queue, ended = f.queue, f.err
	allQueued.Add(-int64(f.queued))
	f.queue, f.queued = nil, 0
	isLast := len(queue) == 0 && f.dialing && ended != nil
	if len(queue) == 0 {
		f.ready, f.dialing = ended == nil, false
	}
	f.mu.Unlock()
	if isLast && f.Ended != nil {
		f.Ended()
	}
	return queue, ended
}

// Receive implements [datagram.Receiver], for the client's datagrams.
func (f *RelayFlow) Receive(out *datagram.Batch, r datagram.Run) {
	f.Sent()
	switch end, err := f.endFor(r); {
	case err != nil:
		f.Lost(r, err)
	case end != nil:
		f.pass(out, end, r, f.Lost)
	}
}

// pass counts a run of either direction, and adds it to a batch.
func (f *RelayFlow) pass(out *datagram.Batch, to datagram.Sender, r datagram.Run, lost func(datagram.Run, error)) {
	if f.Count != nil {
		f.Count(len(r.Data))
	}
	out.Add(to, r, lost)
}

// endFor returns the connection for a client's run, or queues the run and returns nil.
func (f *RelayFlow) endFor(r datagram.Run) (datagram.End, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.err != nil {
		return nil, f.err
	}
	if f.ready {
		if m, ok := f.end.(mover); !ok || !m.ShouldMove() {
			return f.end, nil
		}
		f.moveLocked()
	}
	size := len(r.Data) + queueOverhead
	if f.queued+size > maxQueued || allQueued.Load()+int64(size) > maxAllQueued {
		return nil, ErrQueueFull
	}
	allQueued.Add(int64(size))
	r.Data = bytes.Clone(r.Data)
	f.queue, f.queued = append(f.queue, r), f.queued+size
	return nil, nil
}

// moveLocked dials again. The present connection stays open for late answers, until its peer or the flow ends.
func (f *RelayFlow) moveLocked() {
	f.end.Listen(lateAnswers{answers{f}})
	if len(f.previous) == MaxPrevious {
		_ = f.previous[0].Close()
		f.previous = f.previous[1:]
	}
	f.previous, f.end, f.ready = append(f.previous, f.end), nil, false
	f.dialLocked()
}

// answers is the listener of a flow's connection.
type answers struct{ f *RelayFlow }

func (a answers) Receive(out *datagram.Batch, r datagram.Run) {
	f := a.f
	if f.Brief {
		f.Sent()
	} else {
		f.Received()
	}
	f.pass(out, f.Client, r, f.AnswerLost)
}

func (a answers) Fail(err error) {
	f := a.f
	if f.Report != nil {
		f.Report(err)
	}
	isTolerated := datagram.IsICMP(err) || f.Patient.Load() && datagram.IsUnreachable(err)
	if f.Fragile || !isTolerated {
		f.finish(err)
	}
}

// lateAnswers is the listener of the connection from before a move, whose errors are of no concern.
type lateAnswers struct{ answers }

func (lateAnswers) Fail(error) {}

// Close ends the flow, and removes it from its table. It implements [Flow].
func (f *RelayFlow) Close() { f.finish(ErrClosed) }

func (f *RelayFlow) finish(why error) {
	f.remove()
	f.mu.Lock()
	if f.err != nil {
		f.mu.Unlock()
		return
	}
	f.err = why
	end, previous, unwatch, dialing := f.end, f.previous, f.unwatch, f.dialing
	f.mu.Unlock()
	if f.cancel != nil {
		f.cancel()
	}
	closeEnd(end, unwatch)
	for _, end := range previous {
		_ = end.Close()
	}
	if !dialing && f.Ended != nil { // else takeQueue calls it
		f.Ended()
	}
}

// closeEnd calls unwatch, and closes end. Both may be nil.
func closeEnd(end datagram.End, unwatch func()) {
	if unwatch != nil {
		unwatch()
	}
	if end != nil {
		_ = end.Close()
	}
}
