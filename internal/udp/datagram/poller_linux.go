package datagram

import (
	"errors"
	"net"
	"os"
	"runtime"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/udp/gso"
)

const (
	// maxPollers limits the goroutines that read sockets. There is one poller for every two cores.
	maxPollers = 4
	// turnReads is the number of reads of one socket, before the next one has its turn.
	turnReads = 4
)

// A poller reads sockets when they have datagrams. It is an epoll instance inside Go's poller, so its goroutine needs
// no thread while it waits. It ends with its last socket.
type poller struct {
	fd      int
	file    *os.File          // owns fd
	sockets map[int32]*Socket // by the ID of their watch; guarded by pollers.mu
}

var pollers struct {
	mu     sync.RWMutex
	all    [maxPollers]*poller
	lastID int32
}

// A watch is the place of a socket in a poller. Events carry the ID of the watch, because the descriptor may have been
// reused.
type watch struct {
	poller *poller // nil: no poller reads the socket
	id     int32
}

// rewatchLocked adds the socket to a poller or removes it, as its state requires.
func (s *Socket) rewatchLocked() (err error) {
	wanted := s.handle != nil && !s.closed && !s.paused
	if wanted == (s.watch.poller != nil) {
		return nil
	}
	pollers.mu.Lock()
	defer pollers.mu.Unlock()
	if wanted {
		if s.watch, err = newWatchLocked(s); err != nil {
			return err
		}
		err = s.epollCtlLocked(unix.EPOLL_CTL_ADD)
	} else {
		_ = s.epollCtlLocked(unix.EPOLL_CTL_DEL) // closing is not enough while another process has a copy
	}
	if !wanted || err != nil {
		s.watch.endLocked()
	}
	return err
}

func (s *Socket) epollCtlLocked(op int) error {
	err := net.ErrClosed
	_ = s.raw.Control(func(fd uintptr) {
		err = os.NewSyscallError("epoll_ctl", unix.EpollCtl(s.watch.poller.fd, op, int(fd), &unix.EpollEvent{Events: unix.EPOLLIN, Fd: s.watch.id}))
	})
	return err
}

func newWatchLocked(s *Socket) (watch, error) {
	for {
		pollers.lastID++
		id := pollers.lastID
		p := &pollers.all[uint32(id)%uint32(min(max(runtime.GOMAXPROCS(0)/2, 1), maxPollers))]
		if *p == nil {
			fd, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
			if err != nil {
				return watch{}, os.NewSyscallError("epoll_create1", err)
			}
			_ = unix.SetNonblock(fd, true) // os.NewFile looks at the flag; fails only for a closed descriptor
			*p = &poller{fd: fd, file: os.NewFile(uintptr(fd), "epoll"), sockets: make(map[int32]*Socket)}
			go (*p).run()
		}
		if (*p).sockets[id] == nil { // the IDs wrap around
			(*p).sockets[id] = s
			return watch{*p, id}, nil
		}
	}
}

func (w *watch) endLocked() {
	p := w.poller
	if delete(p.sockets, w.id); len(p.sockets) == 0 {
		pollers.all[slices.Index(pollers.all[:], p)] = nil
		go p.file.Close() // it waits for the poller, which may be the caller
	}
	*w = watch{}
}

// run reads sockets until the poller's file is closed.
func (p *poller) run() {
	raw, _ := p.file.SyscallConn() // fails only for a nil file
	var events [64]unix.EpollEvent
	var out Batch
	_ = raw.Read(func(fd uintptr) (done bool) {
		in := readers.Get().(*gso.Reader)
		defer readers.Put(in)
		// Each later datagram wakes Go's poller again, so the loop can end without finding epoll empty.
		for more := true; more; out.Flush() {
			n, err := unix.EpollWait(int(fd), events[:], 0)
			more = n == len(events) || errors.Is(err, unix.EINTR)
			for _, ev := range events[:max(n, 0)] {
				more = p.turn(ev, in, &out) || more
			}
		}
		return false
	})
}

// turn handles an event, and reports whether the socket may have more.
func (p *poller) turn(ev unix.EpollEvent, in *gso.Reader, out *Batch) (more bool) {
	pollers.mu.RLock()
	s := p.sockets[ev.Fd]
	pollers.mu.RUnlock()
	if s == nil {
		return false
	}
	for range turnReads {
		if more = s.read(in, out); !more {
			break
		}
	}
	return more
}
