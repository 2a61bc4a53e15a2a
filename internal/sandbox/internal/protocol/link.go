package protocol

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
)

// Delays between a shim's attempts to connect to its node.
const (
	FirstRetry = 50 * time.Millisecond
	lastRetry  = 250 * time.Millisecond
	// answerTimeout limits how long a node may take to answer an attach message.
	answerTimeout = 30 * time.Second
)

// A Link is a shim's connection to its node, or to the next node at the same
// socket. Its goroutine connects and receives; the shim's main goroutine sends.
type Link struct {
	spec       *model.Spec
	Resolver   []int // UDP, TCP and, if Inside is not empty, the socket for its servers; or none
	Inside     []netip.Addr
	Sockets    bool // the shim provides sockets
	AnySocket  bool // and answers NodeSocket
	HoldsMore  bool // it takes NodeHold
	SharesPIDs bool // see AttachMessage
	// Dir is the descriptor through which spec.NodeSocket leads; 0: that is an ordinary path.
	Dir int

	mu    sync.Mutex
	state CommandState
	pidfd int // of the command; -1 before it has started
	// queues are descriptors, in the order of interfaces. With HoldsMore they belong to the link: see hold.
	queues     []int
	interfaces []model.Interface
}

// A LinkEvent is a message of the node, or a change of the connection.
type LinkEvent struct {
	// Conn is the connection of the event. It is nil if the node could not be reached
	// or refused the sandbox.
	Conn    *Conn
	Lost    bool         // Conn has ended
	State   CommandState // the state that the attached node was sent
	Message NodeMessage
	FDs     []int // descriptors of Message; the receiver closes them
}

// NewLink returns the link for the devices of a spec. Run connects it.
func NewLink(spec *model.Spec, queues []int) *Link {
	return &Link{spec: spec, queues: queues, pidfd: -1, interfaces: spec.Interfaces}
}

// Set stores the state of the command. The shim sends it to each node to which it
// attaches.
func (l *Link) Set(state CommandState, pidfd int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.state, l.pidfd = state, pidfd
}

// Run keeps the sandbox attached until ctx ends. It tries the first attachment once,
// and reports a failure. It repeats later ones until they succeed or the node says that
// the sandbox no longer exists.
func (l *Link) Run(ctx context.Context, events chan<- LinkEvent) {
	report := func(e LinkEvent) {
		select {
		case events <- e:
		case <-ctx.Done():
			sys.CloseFDs(e.FDs)
		}
	}
	retry := backoff.New(FirstRetry, lastRetry)
	for attached := false; ctx.Err() == nil; {
		e := l.attach(ctx)
		switch {
		case e.Message.Kind == NodeAttached:
			attached = true
			retry.Reset()
			report(e)
			l.listen(ctx, e.Conn, report)
			continue
		case e.Message.Kind == NodeGone, !attached:
			report(e)
			return
		}
		retry.Wait(ctx)
	}
}

// attach passes the devices to the node and returns its answer, with the connection if
// the node accepted them.
func (l *Link) attach(ctx context.Context) LinkEvent {
	refused := func(format string, err error) LinkEvent {
		return LinkEvent{Message: NodeMessage{Kind: NodeRefused, Text: fmt.Sprintf(format, err)}}
	}
	conn, err := Dial(ctx, l.spec.NodeSocket)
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
	if m.Kind != NodeAttached {
		_ = conn.Close()
		return LinkEvent{Message: m}
	}
	return LinkEvent{Conn: conn, State: state, Message: m}
}

func (l *Link) offer(conn *Conn) (state CommandState, m NodeMessage, err error) {
	if err := conn.SetDeadline(time.Now().Add(answerTimeout)); err != nil {
		return state, m, err
	}
	if state, err = l.introduce(conn); err != nil {
		return state, m, err
	}
	b, fds, err := conn.Receive()
	if err != nil {
		return state, m, err
	}
	defer sys.CloseFDs(fds)
	if m, err = parseNodeMessage(b, len(fds)); err != nil {
		return state, m, err
	}
	return state, m, conn.SetDeadline(time.Time{})
}

func (l *Link) introduce(conn *Conn) (CommandState, error) {
	l.mu.Lock()
	defer l.mu.Unlock() // pidfd must not change until it is sent
	fds := append(append([]int(nil), l.queues...), l.Resolver...)
	state := l.state
	state.PIDFD = l.pidfd >= 0
	if state.PIDFD {
		fds = append(fds, l.pidfd)
	}
	return state, conn.Send(AttachMessage{
		Version: Version, ID: l.spec.ID, Token: l.spec.Token, Interfaces: l.interfaces, HoldsMore: l.HoldsMore, SharesPIDs: l.SharesPIDs,
		Resolver: len(l.Resolver) > 0, Inside: l.Inside, Sockets: l.Sockets, AnySocket: l.AnySocket, HoldsDir: l.Dir != 0, State: state,
	}, fds...)
}

// listen reports the messages of an attached node until the connection ends, and closes
// it.
func (l *Link) listen(ctx context.Context, conn *Conn, report func(LinkEvent)) {
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	defer stop()
	for {
		b, fds, err := conn.Receive()
		if errors.Is(err, ErrDescriptorsLost) {
			if m, wrong := parseNodeMessage(b, execFiles); wrong == nil && m.Kind == NodeExec { // only Exec expects an answer here
				_ = conn.SendInTime(ExecFailed(m.Exec, err)) // the next Receive fails too
			}
			continue
		}
		if err != nil {
			break
		}
		m, err := parseNodeMessage(b, len(fds))
		if err != nil {
			sys.CloseFDs(fds)
			break
		}
		if m.Kind == NodeHold && l.HoldsMore {
			l.hold(m.Interface, fds)
			continue
		}
		if m.Kind == NodeDir && l.Dir != 0 {
			_ = unix.Dup3(fds[0], l.Dir, unix.O_CLOEXEC) // both are open
			sys.CloseFDs(fds)
			continue
		}
		report(LinkEvent{Conn: conn, Message: m, FDs: fds})
	}
	_ = conn.Close()
	report(LinkEvent{Conn: conn, Lost: true})
}
