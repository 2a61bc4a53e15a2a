// Package splice copies between two TCP connections, on every system. All proxies of ovnd end their
// connections by the rules of its [Pair]:
//
//   - The end of one direction is passed on as a half-close. The other direction goes on without a
//     time limit.
//   - A failure is passed on as a reset, so that truncated data does not look complete.
//   - The data that an end has sent before it failed is passed on first, while the other end accepts it (drain.go).
//     So a client gets the answer of a server that has not read the whole request.
//   - A reset is passed on within two seconds, also if the other end does not read, or has had the FIN (watch.go).
//   - An urgent byte stays urgent between two sockets of Linux, and is dropped otherwise.
//   - A cut is a failure too, also if this process is killed: an end is abortive (see [SetAbortive]) until the
//     direction that writes to it has ended in good order.
//
// [Conns] moves the bytes of any two connections. Package netstack moves those of gVisor's endpoints
// itself, without a buffer or a goroutine.
package splice

import (
	"net"

	"github.com/ovnd/ovnd/internal/proc/budget"
)

// Conns copies between a and b until both directions have ended, and closes both. See [budget.LazyReader]
// for the connections that need no buffer while they are idle.
func Conns(a, b net.Conn) {
	SetAbortive(a, true)
	SetAbortive(b, true)
	CountConns(a, b, nil)
}

// CountConns is [Conns] for connections that are abortive already, with a function for [Pair.Count].
func CountConns(a, b net.Conn, count func(n int)) {
	p := &Pair{A: a, B: b, Count: count}
	p.Run(
		func() error { return p.Writes[SideB].Check(b, p.copyStream(a, b, &p.Writes[SideA])) },
		func() error { return p.Writes[SideA].Check(a, p.copyStream(b, a, &p.Writes[SideB])) })
}

// copyStream copies one direction, and returns an error for [Pair.Finish]. writes tracks the writes to dst.
func (p *Pair) copyStream(dst, src net.Conn, writes *Writes) error {
	in, buffers, urgent := budget.LazyStream(src), p.newStreamBuffers(dst, src), p.newUrgentCopy(dst, src, writes)
	defer in.Release()
	defer buffers.close()
	for {
		in.SetLarge(buffers.own.Large())
		if err := urgent.await(); err != nil {
			return err
		}
		data, err := in.Next()
		if len(data) > 0 {
			if err := p.write(dst, data, buffers, writes); err != nil {
				return err
			}
		}
		if err == nil && len(data) == budget.StreamBuffer {
			in.Release()
			err = p.copyBulk(dst, src, buffers, writes)
		}
		if err != nil {
			return err
		}
	}
}

// write passes on the data of one read, and returns an error for [Pair.Finish].
func (p *Pair) write(dst net.Conn, data []byte, buffers *streamBuffers, writes *Writes) error {
	buffers.moved(len(data))
	buffers.own.Hold(cap(data))
	writes.Begin()
	p.advance(len(data)) // this very write may wait
	n, err := dst.Write(data)
	writes.End(err)
	buffers.own.Hold(0)
	p.Copied(n)
	if err != nil {
		return WriteError{err}
	}
	return nil
}
