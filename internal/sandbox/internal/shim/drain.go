package shim

import (
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/proc/proctree"
	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
)

// When a program ends, data that it has sent may still be in the kernel's socket
// buffers, and so may the FIN or RST for its peers. Delivering both needs the sandbox's
// network devices, which exist as long as the shim does. So the shim stays until
// everything is delivered.

// DrainTimeout limits how long the network of a sandbox outlives its processes.
// Stopping a task may take that much longer than its grace period.
const DrainTimeout = 10 * time.Second

const (
	// runDrainTimeout is the same limit for `ovnd run`, which does not wait for it.
	runDrainTimeout = time.Minute
	// drainStall ends the wait earlier if no peer acknowledges data: the peer has
	// ended, or does not read.
	drainStall    = 4 * time.Second
	runDrainStall = 20 * time.Second
	// packetStall is the same for packets that the node does not read from a device.
	packetStall = time.Second

	firstDrainCheck = 5 * time.Millisecond
	lastDrainCheck  = 200 * time.Millisecond
)

// unfinished are the states of TCP sockets that still have to deliver data or their FIN.
var unfinished = []uint64{unix.BPF_TCP_FIN_WAIT1, unix.BPF_TCP_LAST_ACK, unix.BPF_TCP_CLOSING}

// A backlog is the data that programs of a sandbox have sent and the kernel has not
// delivered yet.
type backlog struct {
	sockets int    // TCP, closed but not acknowledged
	bytes   uint64 // in their send queues
	packets bool   // some wait at a device for the node
}

func (b backlog) empty() bool { return b == backlog{} }

// backlog returns the data that is still to be delivered. It counts as delivered if it
// cannot be determined.
func (r *shim) backlog() (b backlog) {
	if r.cfg.Spec.Bare {
		return b // the machine's network continues to exist
	}
	table := proctree.OwnTCPTable()
	defer table.Close()
	sockets, _ := table.Sockets(unfinished...) // none after an error
	for _, s := range sockets {
		if !s.RemAddr.IsLoopback() {
			b.sockets++
			b.bytes += s.TxQueue
		}
	}
	b.packets = r.link.HasPackets()
	return b
}

// drain keeps the sandbox's network until its backlog is delivered, for DrainTimeout at
// most. Meanwhile the node forwards packets; any order to stop ends the wait.
func (r *shim) drain(events <-chan protocol.LinkEvent) {
	limit, stall := DrainTimeout, drainStall
	if r.cfg.Task == nil {
		limit, stall = runDrainTimeout, runDrainStall
	}
	began := time.Now()
	progress := began
	checks := 0
	for last := r.backlog(); !last.empty() && time.Since(began) < limit; {
		idle := time.Since(progress)
		onlyPacketsStall := last.sockets == 0 && idle > packetStall
		if idle > stall || onlyPacketsStall {
			return
		}
		select {
		case e := <-events:
			if r.drainEvent(e) {
				return
			}
		case <-time.After(backoff.Delay(firstDrainCheck, lastDrainCheck, checks)):
			checks++
		}
		if now := r.backlog(); now != last {
			last, progress = now, time.Now()
		}
	}
}

// drainEvent reports whether the node wants to remove the sandbox's network now.
func (r *shim) drainEvent(e protocol.LinkEvent) bool {
	defer sys.CloseFDs(e.FDs)
	switch {
	case e.Lost:
		r.node = nil
	case e.Message.Kind == protocol.NodeAttached:
		r.node = e.Conn // the attach message told it that no process runs
	case e.Message.Kind == protocol.NodeStop, e.Message.Kind == protocol.NodeGone:
		return true
	}
	return false
}

// leaveCaller lets Run return while the shim drains the network. It closes the files
// for which a caller may wait: control socket, standard error and terminal.
func (r *shim) leaveCaller() {
	_ = r.control.Send(protocol.ControlMessage{Kind: protocol.ControlDrains}) // an error means that Run has ended
	if r.tty != nil {
		_ = unix.Close(r.tty.FD)
		r.tty = nil
	}
	if null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0); err == nil {
		_ = unix.Dup3(int(null.Fd()), 2, 0)
		_ = null.Close()
	}
	_ = r.control.Close()
}
