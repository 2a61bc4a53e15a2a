package netstack

import (
	"net"
	"sync"
	"syscall"

	"github.com/ovnd/ovnd/internal/netutil/splice"
)

// Splice copies between a and b until both directions have ended or one fails, and closes both. It
// passes half-closes and resets on. Idle connections hold no buffer if they are TCP sockets or from
// [Host.DialContext]. Closing either connection ends Splice.
func Splice(a, b net.Conn) {
	there, back := fastHalves(a, b)
	if there == nil {
		splice.Conns(a, b)
		return
	}
	var both sync.WaitGroup
	both.Go(back)
	there()
	both.Wait()
	_ = a.Close()
	_ = b.Close()
}

// fastHalves returns a function that copies for each direction, or nil if there is no faster way than
// [splice.Conns].
func fastHalves(a, b net.Conn) (there, back func()) {
	if p, reset, ok := pairOf(a, b); ok {
		return func() { p.half(p.upload, reset) }, func() { p.half(p.download, reset) }
	}
	x, isHost := a.(hostEnd)
	if y, ok := b.(hostEnd); ok && isHost {
		var ended directions
		return func() { spliceSockets(y, x, &ended) }, func() { spliceSockets(x, y, &ended) }
	}
	return nil, nil
}

// spliceSockets copies from one socket of the kernel to another, and resets both if that
// fails.
func spliceSockets(to, from hostEnd, ended *directions) {
	if copySocket(to, from, ended) != nil {
		resetFar(from)
		resetFar(to)
	}
}

// pairOf returns a hostPair of the two connections, and a function that resets both. ok
// is false unless one is a [stackConn] and the other a TCP socket of the host.
func pairOf(a, b net.Conn) (p *hostPair, reset func(), ok bool) {
	stack, ok := a.(*stackConn)
	if !ok {
		a, b = b, a
		stack, ok = a.(*stackConn)
	}
	far, isHost := b.(hostEnd)
	if !ok || !isHost {
		return nil, nil, false
	}
	return &hostPair{ep: stack.ep, queue: stack.queue, far: far}, func() { stack.reset(); resetFar(far) }, true
}

// half copies one direction, and resets both connections if that fails.
func (p *hostPair) half(direction func(syscall.RawConn) error, reset func()) {
	raw, err := p.far.SyscallConn()
	if err == nil {
		err = direction(raw)
	}
	if err != nil {
		reset()
	}
}
