package dataplane

import (
	"fmt"
	"maps"

	"golang.org/x/sys/unix"
)

// A readFunc handles some packets of a socket. It returns their size in bytes, and whether more may wait.
type readFunc = func() (bytes int, more bool)

// Poll makes a worker call read while fd, a socket or an epoll instance, is readable. It is for
// sockets whose data enters the switch by stack ports: the answers then wake no other thread. read
// must not block; it may call [StackPort.Inject].
//
// stop returns once no worker is in read, so read must not call it. The caller closes fd after that.
func (s *Switch) Poll(fd int, read func() (bytes int, more bool)) (stop func(), err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return nil, errClosed
	}
	// Stacks mostly send by the first injector, and the kernel passes a sandbox's answers to this worker: see queueOf.
	w := s.workers[s.injectors[0].shard%len(s.workers)]
	ev := unix.EpollEvent{Events: unix.EPOLLIN, Fd: polledEvent, Pad: int32(fd)}
	if err := unix.EpollCtl(w.epoll, unix.EPOLL_CTL_ADD, fd, &ev); err != nil {
		return nil, fmt.Errorf("data plane: watch socket: %w", err)
	}
	w.changePolled(func(polled map[int]readFunc) { polled[fd] = read })
	return func() { s.stopPolling(w, fd) }, nil
}

func (s *Switch) stopPolling(w *worker, fd int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return
	}
	_ = unix.EpollCtl(w.epoll, unix.EPOLL_CTL_DEL, fd, nil) // Poll has added it
	w.changePolled(func(polled map[int]readFunc) { delete(polled, fd) })
	s.waitForReaders()
}

// changePolled replaces the worker's polled sockets with a changed copy. The switch's mutex is held.
func (w *worker) changePolled(change func(map[int]readFunc)) {
	polled := maps.Clone(*w.polled.Load())
	change(polled)
	w.polled.Store(&polled)
}

// readPolled reads a socket of [Switch.Poll] until it is empty or its turn ends. It may have been
// removed since the event.
func (w *worker) readPolled(fd int) {
	w.tx.flush()
	w.flushStacks()
	w.exchange.interrupt()
	read := (*w.polled.Load())[fd]
	for calls, bytes, more := 0, 0, read != nil; more && calls < turnReceives && bytes < turnBytes; calls++ {
		var n int
		n, more = read()
		bytes += n
	}
}
