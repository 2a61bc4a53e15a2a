package dataplane

import (
	"cmp"
	"errors"
	"fmt"
	"runtime"
	"runtime/debug"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane/sched"
	"github.com/ovnd/ovnd/dataplane/tun"
	"github.com/ovnd/ovnd/internal/proc/allowance"
	"github.com/ovnd/ovnd/internal/proc/busypoll"
)

const (
	// turnBytes is the number of bytes that one direction handles before the other one
	// continues. Packets that arrive at the socket in the meantime must fit its buffer.
	turnBytes = 256 << 10
	// localShare is the number of bytes for other devices of this node that take as
	// long as one byte for the underlay.
	localShare = 4
	// turnPackets limits the packets that are read from one queue in a turn, and
	// turnReceives the receive calls on the socket, of up to 32 small packets each.
	turnPackets  = 256
	turnReceives = 8
	// These mark the eventfd, the socket and those of [Switch.Poll] among the epoll
	// events. Events of queues have the port's slot and the queue's number instead.
	wakeEvent   = -1
	socketEvent = -2
	polledEvent = -3
)

// DefaultWorkers returns the number of workers that suits this process's cores, CPU quota and memory limit.
func DefaultWorkers() int {
	cores := min(float64(runtime.GOMAXPROCS(0)), allowance.CPUQuota())
	return workersFor(int(cores), min(allowance.Memory(), uint64(debug.SetMemoryLimit(-1))))
}

// workersFor gives a worker two cores, because below four cores a second one takes more time from applications than it
// gains. The buffers of a worker take up to 12 MiB.
func workersFor(cores int, memory uint64) int {
	const most, memoryEach = 16, 192 << 20
	return max(min(cores/2, int(memory/memoryEach), most), 1)
}

// A worker forwards in both directions, in turns. It owns some sockets of the underlay
// and some TUN queues, and waits for all of them. One thread for both is best because a
// packet is often answered before the write returns, by an ICMP echo reply or a TCP
// acknowledgment. With a thread for each direction every answer would have to wake the
// other thread.
type worker struct {
	forwarder          // outbound: out.go
	in        *inbound // inbound: in.go
	sockets   sockets
	tunReader *tunReader
	backlog   backlog
	poller    busypoll.Poller
	exchange  exchange
	turn      uint64                           // counts the calls of handle
	readBytes int                              // read from queues since the socket's last turn
	batches   []BatchReceiver                  // stacks to flush at the end of the turn
	polled    atomic.Pointer[map[int]readFunc] // by descriptor; never changed once stored
	epoll     int
	wake      int // eventfd; written to stop the worker
}

func newWorker(s *Switch, number int) (*worker, error) {
	epoll, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("epoll: %w", err)
	}
	wake, err := unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK)
	if err != nil {
		_ = unix.Close(epoll)
		return nil, fmt.Errorf("eventfd: %w", err)
	}
	w := &worker{forwarder: newForwarder(s, number, s.ring()), epoll: epoll, wake: wake}
	w.polled.Store(&map[int]readFunc{})
	w.tunReader = newTUNReader(w.tunWriter.ring)
	w.in = newInbound(&w.forwarder, nil)
	watched := map[int]unix.EpollEvent{wake: {Fd: wakeEvent}}
	for i := number; i < len(s.under.Receivers()); i += s.cfg.Workers {
		r := s.under.Receivers()[i]
		watched[r.FD()] = unix.EpollEvent{Fd: socketEvent, Pad: int32(len(w.sockets.all))}
		w.sockets.all, w.in.recv = append(w.sockets.all, r), cmp.Or(w.in.recv, r)
	}
	for fd, ev := range watched {
		ev.Events = unix.EPOLLIN
		if err := unix.EpollCtl(epoll, unix.EPOLL_CTL_ADD, fd, &ev); err != nil {
			w.close()
			return nil, fmt.Errorf("epoll: %w", err)
		}
	}
	if err := w.poller.AllowParking(epoll); err != nil {
		w.close()
		return nil, err
	}
	return w, nil
}

// watch makes the worker read queue number i of the port in a slot.
func (w *worker) watch(slot, i int, q *tun.Queue) error {
	ev := unix.EpollEvent{Events: unix.EPOLLIN, Fd: int32(slot), Pad: int32(i)}
	if err := unix.EpollCtl(w.epoll, unix.EPOLL_CTL_ADD, q.FD(), &ev); err != nil {
		return fmt.Errorf("watch TUN queue: %w", err)
	}
	return nil
}

// unwatch undoes watch. The queue need not be watched.
func (w *worker) unwatch(q *tun.Queue) {
	_ = unix.EpollCtl(w.epoll, unix.EPOLL_CTL_DEL, q.FD(), nil)
}

// stop makes run return.
func (w *worker) stop() {
	_, _ = unix.Write(w.wake, []byte{1, 0, 0, 0, 0, 0, 0, 0})
}

func (w *worker) close() {
	w.poller.Close()
	_ = unix.Close(w.epoll)
	_ = unix.Close(w.wake)
}

func (w *worker) run() error {
	var events [64]unix.EpollEvent
	var pace sched.Pace
	for {
		n, err := w.wait(events[:])
		if errors.Is(err, unix.EINTR) {
			continue
		}
		if err != nil {
			return fmt.Errorf("data plane: wait for packets: %w", err)
		}
		if hasWork := n > 0 || w.backlog.port != nil; hasWork && !w.takeTurn(events[:n]) {
			return nil
		}
		if w.poller.HasParked() {
			pace.Passed()
		}
		pace.Pass()
	}
}

// takeTurn handles events. It returns false if the worker must stop.
func (w *worker) takeTurn(events []unix.EpollEvent) bool {
	w.epoch.enter()
	running := w.handle(events)
	w.flushStacks()
	w.epoch.leave()
	return running
}

// wait returns the next events. It does not wait while the backlog has work. It returns none if it has forwarded the next
// frame of an exchange itself.
func (w *worker) wait(events []unix.EpollEvent) (int, error) {
	if w.backlog.port != nil {
		return unix.EpollWait(w.epoll, events, 0)
	}
	if w.streaming {
		w.poller.Reset()
		w.streaming = false
	}
	if w.tx.sentBulk {
		w.poller.Bulk()
		w.tx.sentBulk = false
	}
	if w.exchange.isSteady() {
		return w.poller.WaitOr(w.tryExchange, w.epoll, events, -1)
	}
	return w.poller.Wait(w.epoll, events, -1)
}

// handle gives a turn to each queue and socket with packets. It returns false if the
// worker must stop.
func (w *worker) handle(events []unix.EpollEvent) bool {
	w.turn++
	w.copies = 0
	for _, ev := range events {
		switch ev.Fd {
		case wakeEvent:
			return false
		case socketEvent:
			w.in.recv = w.sockets.all[ev.Pad]
			w.steer(w.readSocket())
		case polledEvent:
			w.readPolled(int(ev.Pad))
		default:
			w.readPort(int(ev.Fd), int(ev.Pad))
			if w.readBytes >= turnBytes {
				w.readSocket()
			}
		}
	}
	if w.backlog.port != nil {
		w.serveBacklog()
	}
	w.tx.flush()
	return true
}

// flushStacks makes stacks process the packets that they got in this turn.
func (w *worker) flushStacks() {
	for _, b := range w.batches {
		b.Flush()
	}
	clear(w.batches)
	w.batches = w.batches[:0]
}
