package netstack

import (
	"cmp"
	"errors"
	"io"
	"syscall"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/waiter"

	"github.com/ovnd/ovnd/internal/tcp/splice"
)

// Events of an endpoint. After readEvents a Read would not block, after writeEvents a Write.
const (
	failureEvents = waiter.EventErr | waiter.EventHUp
	readEvents    = waiter.ReadableEvents | failureEvents
	writeEvents   = waiter.WritableEvents | failureEvents
)

var (
	// errSocketWaits and errStackWaits name the end that has no data, or no room.
	errSocketWaits = errors.New("the socket is not ready")
	errStackWaits  = errors.New("the stack's end is not ready")

	errReset = errors.New("the stack's end reset the connection")
)

// A hostPair copies between an endpoint of a stack (A) and a socket of the host (B). Data goes
// directly from the memory of one to that of the other.
type hostPair struct {
	splice.Pair
	ep    tcpip.Endpoint
	queue *waiter.Queue // of ep's events
	far   hostEnd
	raw   syscall.RawConn // of far
	hello *helloCheck     // nil: none is needed, or it has passed

	// These are set on the loop:
	limit   int    // of the bytes that a mover copies at once; 0: none
	scratch []byte // see [fdReader.find]

	sent     splice.SendBuffer // of far
	received splice.ReceiveBuffer

	// Here they need no allocation for each call:
	writer fdWriter
	reader fdReader
}

// join sets the two ends, except for A.
func (p *hostPair) join(ep tcpip.Endpoint, queue *waiter.Queue, far hostEnd) {
	p.ep, p.queue = ep, queue
	p.far, p.B = far, far
	p.raw, _ = far.SyscallConn() // fails only for a nil connection
	p.sent.Init(p.raw, &p.Pair)
	p.received.Init(p.raw)
}

// release returns the socket's buffers to the budget. Both ends are closed.
func (p *hostPair) release() {
	p.sent.Close()
	p.received.Close()
}

// A mover copies some data of one direction of a [hostPair] without blocking. fd is the socket.
// Its error is errSocketWaits, errStackWaits, or one for [splice.Pair.Finish].
type mover func(fd int) (n int, err error)

// upload is the [mover] from the endpoint to the socket.
func (p *hostPair) upload(fd int) (n int, err error) {
	w := &p.writer
	*w = fdWriter{fd: fd, pair: &p.Pair, limit: p.limit}
	if p.hello != nil {
		if n, err = p.uploadHello(); errors.Is(err, errUnlistedName) {
			return 0, err
		}
	} else {
		n, err = readEndpoint(p.ep, w)
		if near, ok := p.A.(*stackConn); ok {
			err = near.readError(err)
		}
		p.Copied(n)
		p.sent.Moved(n)
	}
	if w.err != nil {
		return n, splice.WriteError{Err: w.err}
	}
	return n, cmp.Or(w.waits, err)
}

// download is the [mover] from the socket to the endpoint.
func (p *hostPair) download(fd int) (int, error) {
	r := &p.reader
	if err := r.find(fd, p.scratch, p.limit); err != nil {
		return 0, p.Writes[splice.SideB].Check(p.B, err)
	}
	n, err := writeEndpoint(p.ep, r)
	p.Copied(n)
	p.received.Moved(n)
	if r.err != nil { // the direction may have to wait before it can return that
		p.Fail(splice.SideB)
	}
	return n, cmp.Or(r.finish(), err)
}

// copyUp runs move, which calls upload, to the end of its direction.
func (p *hostPair) copyUp(move mover) error { return p.repeat(move, p.raw.Write, readEvents) }

// copyDown runs move, which calls download, to the end of its direction.
func (p *hostPair) copyDown(move mover) error { return p.repeat(move, p.raw.Read, writeEvents) }

// repeat calls move until its direction ends, and returns an error for [splice.Pair.Finish]. It waits
// for the socket with a method of [syscall.RawConn], and for the endpoint's events.
func (p *hostPair) repeat(move mover, withSocket func(func(fd uintptr) bool) error, events waiter.EventMask) error {
	entry, ready := waiter.NewChannelEntry(events)
	p.queue.EventRegister(&entry)
	defer p.queue.EventUnregister(&entry)
	var err error
	try := func(fd uintptr) (done bool) {
		_, err = move(int(fd))
		return !errors.Is(err, errSocketWaits)
	}
	for {
		switch closed := withSocket(try); {
		case closed != nil:
			return closed
		case errors.Is(err, errStackWaits):
			<-ready
		case err != nil:
			return err
		}
	}
}

// readEndpoint passes an endpoint's data to w. Its error is errStackWaits, [io.EOF] or errReset.
func readEndpoint(ep tcpip.Endpoint, w io.Writer) (int, error) {
	result, err := ep.Read(w, tcpip.ReadOptions{})
	switch err.(type) {
	case nil:
		ep.ModerateRecvBuf(result.Count) // adapts the receive buffer to the throughput
		return result.Count, nil
	case *tcpip.ErrWouldBlock:
		return 0, errStackWaits
	case *tcpip.ErrClosedForReceive:
		// gVisor reports a reset only once, maybe to a write, and then this error too.
		if !broken(ep) {
			return 0, io.EOF
		}
	}
	return 0, errReset
}

// writeEndpoint writes as much as fits. Its error is errStackWaits or a [splice.WriteError].
func writeEndpoint(ep tcpip.Endpoint, data tcpip.Payloader) (int, error) {
	n, err := ep.Write(data, tcpip.WriteOptions{})
	switch err.(type) {
	case nil:
		return int(n), nil
	case *tcpip.ErrWouldBlock:
		return int(n), errStackWaits
	}
	if broken(ep) {
		return int(n), splice.WriteError{Err: syscall.ECONNRESET}
	}
	return int(n), splice.WriteError{Err: syscall.EPIPE} // a reset has followed the peer's FIN
}

// broken reports whether a connection was reset or has timed out.
func broken(ep tcpip.Endpoint) bool { return tcp.EndpointState(ep.State()) == tcp.StateError }
