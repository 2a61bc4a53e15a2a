package netstack

import (
	"sync"
	"sync/atomic"
	"syscall"

	"gvisor.dev/gvisor/pkg/waiter"
)

// A crossing is a connection with one end in a stack and the other in a socket of the
// kernel.
type crossing struct {
	hostPair
	dead atomic.Bool // reset
}

// carry copies in both directions until both have ended or one end is reset, and closes
// both ends.
func (c *crossing) carry(pool *pool) {
	raw, err := c.far.SyscallConn()
	if err != nil {
		c.reset()
		return
	}
	up := &uploading{c: c, raw: raw, pool: pool}
	up.listen()
	if c.download(raw) != nil {
		c.reset()
	}
	up.finish()
	if !c.dead.Load() {
		c.ep.Close()
		_ = c.far.Close()
	}
}

// An uploading is the direction from the stack's end. It gets a goroutine of its own only
// if that end sends before the other direction has ended.
type uploading struct {
	c     *crossing
	raw   syscall.RawConn
	pool  *pool
	entry waiter.Entry
	begun atomic.Bool
	ended sync.WaitGroup
}

// listen makes the first event of the stack's end start the direction.
func (u *uploading) listen() {
	u.ended.Add(1)
	u.entry.Init(u, readEvents)
	u.c.queue.EventRegister(&u.entry)
	if u.c.ep.Readiness(readEvents) != 0 {
		u.NotifyEvent(readEvents)
	}
}

// NotifyEvent implements [waiter.EventListener].
func (u *uploading) NotifyEvent(waiter.EventMask) {
	if !u.begun.Swap(true) {
		u.pool.start(u)
	}
}

// finish returns when the direction has ended. It copies itself unless a goroutine does.
func (u *uploading) finish() {
	if !u.begun.Swap(true) {
		u.run()
	}
	u.ended.Wait()
}

// run implements [job].
func (u *uploading) run() {
	defer u.ended.Done()
	u.c.queue.EventUnregister(&u.entry)
	if u.c.upload(u.raw) != nil {
		u.c.reset()
	}
}

// reset resets both ends, which makes carry return.
func (c *crossing) reset() {
	if c.dead.Swap(true) {
		return
	}
	c.ep.Abort()
	resetFar(c.far)
}

// resetFar closes a socket of the host with a reset.
func resetFar(far hostEnd) {
	_ = far.SetLinger(0)
	_ = far.Close()
}
