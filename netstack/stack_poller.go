package netstack

import (
	"fmt"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// A poller wakes connections of a loop when their sockets of the kernel have an event. It is
// an epoll instance, for which a worker of the switch waits. That worker then handles a request and its answer, and
// wakes no other thread. Without a switch a goroutine waits in Go's poller.
type poller struct {
	loop *eventLoop
	fd   int
	stop func() // ends the waiting

	mu    sync.Mutex
	conns map[int32]*loopConn // by descriptor
}

// Events of a socket. Both are edge-triggered, and include errors.
const (
	socketReadable  = unix.EPOLLIN | unix.EPOLLRDHUP | unix.EPOLLPRI | unix.EPOLLET
	socketConnected = socketReadable | unix.EPOLLOUT
)

// readOnEvents set [loopConn.readOn].
const readOnEvents = unix.EPOLLRDHUP | unix.EPOLLPRI | unix.EPOLLHUP | unix.EPOLLERR

// A pollFunc is [EgressConfig.Poll].
type pollFunc = func(fd int, read func() (bytes int, more bool)) (stop func(), err error)

// newPoller returns a poller that reports events until close. poll may be nil.
func newPoller(l *eventLoop, poll pollFunc) (*poller, error) {
	fd, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return nil, os.NewSyscallError("epoll_create1", err)
	}
	p := &poller{loop: l, fd: fd, conns: make(map[int32]*loopConn)}
	if poll == nil {
		p.stop, err = p.readAlone()
	} else {
		// A worker's other work comes before more events, which it finds in its next turn.
		p.stop, err = poll(fd, func() (bytes int, more bool) { p.read(); return 0, false })
	}
	if err != nil {
		_ = unix.Close(fd)
		return nil, fmt.Errorf("wait for sockets: %w", err)
	}
	return p, nil
}

// readAlone starts the goroutine that calls read for a stack without a switch.
func (p *poller) readAlone() (stop func(), err error) {
	dup, err := unix.FcntlInt(uintptr(p.fd), unix.F_DUPFD_CLOEXEC, 3)
	if err != nil {
		return nil, os.NewSyscallError("fcntl", err)
	}
	_ = unix.SetNonblock(dup, true) // os.NewFile looks at the flag; fails only for a closed descriptor
	file := os.NewFile(uintptr(dup), "epoll")
	if err := file.SetDeadline(time.Time{}); err != nil { // Go's poller has not accepted it
		_ = file.Close()
		return nil, err
	}
	raw, _ := file.SyscallConn() // fails only for a nil file
	var reading sync.WaitGroup
	reading.Go(func() {
		_ = raw.Read(func(uintptr) (done bool) { // until the file is closed
			for more := true; more; {
				more = p.read()
			}
			return false
		})
	})
	return func() {
		_ = file.Close()
		reading.Wait()
	}, nil
}

// watch wakes c at each of the events of a socket, and at once if one is present.
func (p *poller) watch(fd int, c *loopConn, events uint32) error {
	p.mu.Lock()
	p.conns[int32(fd)] = c
	p.mu.Unlock()
	return os.NewSyscallError("epoll_ctl", unix.EpollCtl(p.fd, unix.EPOLL_CTL_ADD, fd, &unix.EpollEvent{Events: events, Fd: int32(fd)}))
}

// unwatch ends the events of a socket that stays open. Closing a socket ends them too.
func (p *poller) unwatch(fd int) { _ = unix.EpollCtl(p.fd, unix.EPOLL_CTL_DEL, fd, nil) }

// forget releases c. Its descriptor may be closed, and in use by another connection.
func (p *poller) forget(fd int, c *loopConn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.conns[int32(fd)] == c {
		delete(p.conns, int32(fd))
	}
}

// read wakes the connections of some events, and runs the loop if that is idle.
func (p *poller) read() (more bool) {
	claimed := p.loop.claim()
	more = p.report()
	if claimed {
		p.loop.flush()
	}
	return more
}

// report wakes the connections of some events. It does not wait, so no signal interrupts it.
func (p *poller) report() (more bool) {
	var events [64]unix.EpollEvent
	n, _ := unix.EpollWait(p.fd, events[:], 0)
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, ev := range events[:max(n, 0)] {
		if c := p.conns[ev.Fd]; c != nil {
			if ev.Events&readOnEvents != 0 {
				c.readOn.Store(true)
			}
			c.socketEvent.Store(true)
			c.wake()
		}
	}
	return n == len(events)
}

func (p *poller) close() {
	p.stop()
	_ = unix.Close(p.fd)
}
