package cluster

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/moby/swarmkit/v2/manager"

	"github.com/ovnd/ovnd/internal/cluster/swarmkithooks"
	"github.com/ovnd/ovnd/internal/host/netmon"
	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/tcp/clienthello"
	"github.com/ovnd/ovnd/internal/tcp/serving"
)

const (
	// managerWait limits how long a connection waits for SwarmKit's manager to start, and
	// managerPoll is the time between two looks: SwarmKit reports no event for it.
	managerWait = 10 * time.Second
	managerPoll = 2 * time.Millisecond
	// Connections that have not sent their ClientHello yet: in all, and from one address.
	maxSilent       = 1024
	maxSilentOfAddr = 256
)

// A swarmPort is a manager's TCP port, for one run of the SwarmKit node. It passes connections that
// ask for one of [Host.Protocols] to their handlers, and all others to SwarmKit's gRPC server.
//
// SwarmKit opens a listener of its own, which cannot be replaced. It gets an unused port of the
// loopback interface, and its server serves this port in addition.
type swarmPort struct {
	addr      netip.AddrPort
	protocols map[string]func(net.Conn)
	manager   func() *manager.Manager // nil while none runs
	silent    serving.Gate

	mu       sync.Mutex
	listener *net.TCPListener // nil: closed
	err      error            // why it could not be opened
	ended    bool
	served   *manager.Manager // whose server reads queue
	queue    *connQueue
}

// unusedListenAddr returns the address for SwarmKit's own listener.
func unusedListenAddr(listen netip.AddrPort) netip.AddrPort {
	if netmon.IsLocal(loopback) {
		return netip.AddrPortFrom(loopback, 0)
	}
	return netip.AddrPortFrom(listen.Addr(), 0)
}

// setOpen opens or closes the port. It has to be open before a manager starts, because the leader
// connects to a new manager at once.
func (p *swarmPort) setOpen(open bool) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case open && p.listener == nil && !p.ended:
		var l net.Listener
		if l, p.err = net.Listen("tcp", p.addr.String()); p.err == nil {
			p.listener = l.(*net.TCPListener)
			go p.accept(p.listener)
		}
	case !open:
		if p.listener != nil {
			_ = p.listener.Close()
		}
		p.listener, p.err = nil, nil
	}
	return p.err
}

// end closes the port for good. It returns why the port was not open although it should have been.
func (p *swarmPort) end() error {
	p.mu.Lock()
	p.ended = true
	err := p.err
	p.mu.Unlock()
	_ = p.setOpen(false)
	return err
}

func (p *swarmPort) accept(l *net.TCPListener) {
	for {
		conn, err := serving.Accept(context.Background(), budget.Swarm, l.AcceptTCP, nil)
		if err != nil {
			return
		}
		go p.route(conn)
	}
}

// route passes a connection to the server of its protocol.
func (p *swarmPort) route(socket *net.TCPConn) {
	p.silent.Enter(socket, maxSilent, maxSilentOfAddr)
	offered, conn, err := clienthello.PeekALPN(socket)
	if p.silent.Leave(socket) || err != nil {
		_ = socket.Close()
		return
	}
	if i := slices.IndexFunc(offered, func(name string) bool { return p.protocols[name] != nil }); i >= 0 {
		p.protocols[offered[i]](conn)
		return
	}
	conn = watchConn(conn)
	if queue := p.waitServer(); queue == nil || !queue.put(conn) {
		_ = socket.Close()
	}
}

// waitServer returns the queue of the running manager's server, or nil if none starts in time.
func (p *swarmPort) waitServer() *connQueue {
	for end := time.Now().Add(managerWait); time.Now().Before(end); time.Sleep(managerPoll) {
		if queue, open := p.queueOf(p.manager()); queue != nil || !open {
			return queue
		}
	}
	return nil
}

// queueOf returns the queue that the server of m reads, or nil if m does not serve yet.
func (p *swarmPort) queueOf(m *manager.Manager) (queue *connQueue, open bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if m == nil || p.listener == nil {
		return nil, p.listener != nil
	}
	if m != p.served {
		server := swarmkithooks.RemoteServer(m)
		if server == nil {
			return nil, true
		}
		p.served = m
		p.queue = &connQueue{addr: p.listener.Addr(), conns: make(chan net.Conn), closed: make(chan struct{})}
		go server.Serve(p.queue) //nolint:errcheck // it ends when the manager stops its server
	}
	return p.queue, true
}

// A connQueue is a [net.Listener] for connections that were accepted elsewhere.
type connQueue struct {
	addr   net.Addr
	conns  chan net.Conn
	closed chan struct{}
	once   sync.Once
}

// put passes a connection to Accept. It reports false if the queue is closed.
func (q *connQueue) put(conn net.Conn) bool {
	select {
	case q.conns <- conn:
		return true
	case <-q.closed:
		return false
	}
}

func (q *connQueue) Accept() (net.Conn, error) {
	select {
	case conn := <-q.conns:
		return conn, nil
	case <-q.closed:
		return nil, net.ErrClosed
	}
}

func (q *connQueue) Close() error {
	q.once.Do(func() { close(q.closed) })
	return nil
}

func (q *connQueue) Addr() net.Addr { return q.addr }
