package netstack

import (
	"fmt"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// A poller wakes connections of a loop when their sockets of the kernel have an event. It is
// an epoll instance inside Go's poller, so its goroutine needs no thread while it waits.
type poller struct {
	loop *eventLoop
	fd   int
	file *os.File // owns fd

	mu    sync.Mutex
	conns map[int32]*clientConn // by descriptor
}

// Events of a socket. Both are edge-triggered, and include errors.
const (
	socketReadable  = unix.EPOLLIN | unix.EPOLLET
	socketConnected = socketReadable | unix.EPOLLOUT
)

func newPoller(l *eventLoop) (*poller, error) {
	fd, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return nil, os.NewSyscallError("epoll_create1", err)
	}
	_ = unix.SetNonblock(fd, true) // os.NewFile looks at the flag; fails only for a closed descriptor
	file := os.NewFile(uintptr(fd), "epoll")
	if err := file.SetDeadline(time.Time{}); err != nil { // Go's poller has not accepted it
		_ = file.Close()
		return nil, fmt.Errorf("wait for sockets: %w", err)
	}
	return &poller{loop: l, fd: fd, file: file, conns: make(map[int32]*clientConn)}, nil
}

// watch wakes c at each of the events of a socket, and at once if one is present.
func (p *poller) watch(fd int, c *clientConn, events uint32) error {
	p.mu.Lock()
	p.conns[int32(fd)] = c
	p.mu.Unlock()
	return os.NewSyscallError("epoll_ctl", unix.EpollCtl(p.fd, unix.EPOLL_CTL_ADD, fd, &unix.EpollEvent{Events: events, Fd: int32(fd)}))
}

// unwatch ends the events of a socket that stays open. Closing a socket ends them too.
func (p *poller) unwatch(fd int) { _ = unix.EpollCtl(p.fd, unix.EPOLL_CTL_DEL, fd, nil) }

// forget releases c. Its descriptor may be closed, and in use by another connection.
func (p *poller) forget(fd int, c *clientConn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.conns[int32(fd)] == c {
		delete(p.conns, int32(fd))
	}
}

// run reports events until close.
func (p *poller) run() {
	raw, _ := p.file.SyscallConn() // fails only for a nil file
	var events [64]unix.EpollEvent
	_ = raw.Read(func(fd uintptr) (done bool) {
		for {
			n, err := unix.EpollWait(int(fd), events[:], 0)
			if err == nil && n > 0 {
				claimed := p.loop.claim()
				p.report(events[:n])
				if claimed {
					p.loop.flush()
				}
			}
			if n < len(events) {
				return false
			}
		}
	})
}

func (p *poller) report(events []unix.EpollEvent) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, ev := range events {
		if c := p.conns[ev.Fd]; c != nil {
			c.socketEvent.Store(true)
			c.wake()
		}
	}
}

func (p *poller) close() { _ = p.file.Close() }
