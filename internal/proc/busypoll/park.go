package busypoll

import (
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// A thread that waits in epoll_wait(2) is woken fastest. But after 10 ms Go's monitor thread takes its P, and then wakes
// some 60 times at the next event. So after such a long wait the goroutine parks in Go's poller instead, until events
// follow each other closely again.
const (
	longWait = 8 * time.Millisecond
	// parkedWaits is the number of waits that park after a long one: enough for a request on a new connection.
	parkedWaits = 16
)

// A parking waits for an epoll instance in Go's poller. The poller watches a second instance, in which the first is armed only
// during a wait. Otherwise each packet would wake one more thread.
type parking struct {
	file      *os.File // nil: it never parks
	conn      syscall.RawConn
	epoll     int
	remaining int
	hasParked bool
	isArmed   bool
	// holdsPoller means that the goroutine runs on the thread that had waited in Go's poller.
	holdsPoller bool
	arm         func(outer uintptr) (done bool) // armOnce; a method value allocates
}

// AllowParking lets waits without a timeout for an epoll instance park the goroutine. The caller must call Close.
func (p *Poller) AllowParking(epoll int) error {
	outer, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return os.NewSyscallError("epoll_create1", err)
	}
	_ = unix.SetNonblock(outer, true) // os.NewFile looks at the flag; fails only for a closed descriptor
	k := &p.parking
	k.file, k.epoll, k.arm = os.NewFile(uintptr(outer), "epoll"), epoll, k.armOnce
	k.conn, _ = k.file.SyscallConn() // fails only for a nil file
	return os.NewSyscallError("epoll_ctl", unix.EpollCtl(outer, unix.EPOLL_CTL_ADD, epoll, &unix.EpollEvent{Events: unix.EPOLLONESHOT}))
}

// Close releases what AllowParking has opened.
func (p *Poller) Close() { _ = p.parking.file.Close() }

// HasParked reports whether the goroutine has parked since the last call.
func (p *Poller) HasParked() (parked bool) {
	parked, p.parking.hasParked = p.parking.hasParked, false
	return parked
}

func (k *parking) wait(epoll int, events []unix.EpollEvent, timeout int) (n int, err error) {
	if k.remaining == 0 || k.file == nil || timeout >= 0 {
		k.leavePoller()
		return unix.EpollWait(epoll, events, timeout)
	}
	if n, err = unix.EpollWait(epoll, events, 0); n != 0 {
		return n, err
	}
	k.isArmed = false
	k.hasParked = k.conn.Read(k.arm) == nil // if Go's poller has not accepted the file, the next call waits
	k.holdsPoller = true
	return unix.EpollWait(epoll, events, timeout)
}

// leavePoller wakes another thread to wait in Go's poller, before this one blocks in a system call. The runtime does not
// replace a thread that has left the poller with a goroutine. All sockets of the process would go unnoticed until the
// monitor thread looks at them, 10 ms later. That long wait would make this goroutine park again, and so repeat the stall.
func (k *parking) leavePoller() {
	if k.holdsPoller {
		k.holdsPoller = false
		go func() {}()
	}
}

// armOnce is called before the goroutine parks, and again when it has woken.
func (k *parking) armOnce(outer uintptr) (done bool) {
	ev := unix.EpollEvent{Events: unix.EPOLLONESHOT}
	if k.isArmed = !k.isArmed; k.isArmed {
		ev.Events |= unix.EPOLLIN
	}
	return unix.EpollCtl(int(outer), unix.EPOLL_CTL_MOD, k.epoll, &ev) != nil || !k.isArmed || hasEvent(int(outer))
}

// hasEvent finds an event that was pending before the instance was armed. The kernel does not wake Go's poller if the inner instance is still on
// the ready list from the last wait.
func hasEvent(outer int) bool {
	var events [1]unix.EpollEvent
	n, _ := unix.EpollWait(outer, events[:], 0) // after an error the caller waits without parking
	return n != 0
}

func (k *parking) record(waited time.Duration) {
	if k.remaining = max(k.remaining-1, 0); waited >= longWait {
		k.remaining = parkedWaits
	}
}
