package sandbox

import (
	"context"
	"fmt"
	"net/netip"
	"sync"
	"time"
)

// Delays between an init's attempts to connect to its node.
const (
	firstRetry = 50 * time.Millisecond
	lastRetry  = 250 * time.Millisecond
	// answerTimeout limits how long a node may take to answer an attach message.
	answerTimeout = 30 * time.Second
)

// A nodeLink is an init's connection to its node, or to the next node at the same
// socket. Its goroutine connects and receives; the init's main goroutine sends.
type nodeLink struct {
	spec     *Spec
	queues   []int // descriptors, in the order of spec.Interfaces
	resolver []int // UDP, TCP and, if inside is not empty, the socket for its servers; or none
	inside   []netip.Addr
	sockets  bool // the init provides sockets

	mu    sync.Mutex
	state commandState
	pidfd int // of the command; -1 before it has started
}

// A nodeEvent is a message of the node, or a change of the connection.
type nodeEvent struct {
	// conn is the connection of the event. It is nil if the node could not be reached
	// or refused the sandbox.
	conn  *packetConn
	lost  bool         // conn has ended
	state commandState // the state that the attached node was sent
	m     nodeMessage
	fds   []int // descriptors of m; the receiver closes them
}

// newLink returns the link for the devices of a spec. run connects it.
func newLink(spec *Spec, queues []int) *nodeLink {
	return &nodeLink{spec: spec, queues: queues, pidfd: -1}
}

// set stores the state of the command. The init sends it to each node to which it
// attaches.
func (l *nodeLink) set(state commandState, pidfd int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.state, l.pidfd = state, pidfd
}

// run keeps the sandbox attached until ctx ends. It tries the first attachment once,
// and reports a failure. It repeats later ones until they succeed or the node says that
// the sandbox no longer exists.
func (l *nodeLink) run(ctx context.Context, events chan<- nodeEvent) {
	report := func(e nodeEvent) {
		select {
		case events <- e:
		case <-ctx.Done():
			closeAll(e.fds)
		}
	}
	wait := firstRetry
	for attached := false; ctx.Err() == nil; {
		e := l.attach(ctx)
		switch {
		case e.m.Kind == nodeAttached:
			attached, wait = true, firstRetry
			report(e)
			l.listen(ctx, e.conn, report)
			continue
		case e.m.Kind == nodeGone, !attached:
			report(e)
			return
		}
		pause(ctx, wait)
		wait = min(2*wait, lastRetry)
	}
}

// attach passes the devices to the node and returns its answer, with the connection if
// the node accepted them.
func (l *nodeLink) attach(ctx context.Context) nodeEvent {
	refused := func(format string, err error) nodeEvent {
		return nodeEvent{m: nodeMessage{Kind: nodeRefused, Text: fmt.Sprintf(format, err)}}
	}
	conn, err := dialPacket(ctx, l.spec.NodeSocket)
	if err != nil {
		return refused("reach the node: %v: is it up? See ovnd status", err)
	}
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	defer stop()
	state, m, err := l.offer(conn)
	if err != nil {
		_ = conn.Close()
		return refused("hand the network devices to the node: %v", err)
	}
	if m.Kind != nodeAttached {
		_ = conn.Close()
		return nodeEvent{m: m}
	}
	return nodeEvent{conn: conn, state: state, m: m}
}

func (l *nodeLink) offer(conn *packetConn) (state commandState, m nodeMessage, err error) {
	if err := conn.SetDeadline(time.Now().Add(answerTimeout)); err != nil {
		return state, m, err
	}
	if state, err = l.introduce(conn); err != nil {
		return state, m, err
	}
	b, fds, err := conn.receive()
	if err != nil {
		return state, m, err
	}
	defer closeAll(fds)
	if m, err = parseNodeMessage(b, len(fds)); err != nil {
		return state, m, err
	}
	return state, m, conn.SetDeadline(time.Time{})
}

func (l *nodeLink) introduce(conn *packetConn) (commandState, error) {
	l.mu.Lock()
	defer l.mu.Unlock() // pidfd must not change until it is sent
	fds := append(append([]int(nil), l.queues...), l.resolver...)
	state := l.state
	if state.PIDFD = l.pidfd >= 0; state.PIDFD {
		fds = append(fds, l.pidfd)
	}
	return state, conn.send(attachMessage{
		Version: protocolVersion, ID: l.spec.ID, Token: l.spec.Token, Interfaces: l.spec.Interfaces,
		Resolver: len(l.resolver) > 0, Inside: l.inside, Sockets: l.sockets, State: state,
	}, fds...)
}

// listen reports the messages of an attached node until the connection ends, and closes
// it.
func (l *nodeLink) listen(ctx context.Context, conn *packetConn, report func(nodeEvent)) {
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	defer stop()
	for {
		b, fds, err := conn.receive()
		if err != nil {
			break
		}
		m, err := parseNodeMessage(b, len(fds))
		if err != nil {
			closeAll(fds)
			break
		}
		report(nodeEvent{conn: conn, m: m, fds: fds})
	}
	_ = conn.Close()
	report(nodeEvent{conn: conn, lost: true})
}
