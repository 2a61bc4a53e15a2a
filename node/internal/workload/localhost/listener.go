package localhost

import (
	"bytes"
	"context"
	"errors"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"time"

	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
	"github.com/ovnd/ovnd/internal/tcp/serving"
	"github.com/ovnd/ovnd/internal/tcp/splice"
)

const (
	// maxHandshakes limits the clients that wait at one listener. Further ones repeat their SYN.
	maxHandshakes = 1024
	// A client that still waits repeats its SYN at least when its wait has doubled. synSlack is added to that.
	synSlack = 3 * time.Second
	// acceptTimeout is how long a server's connection waits for its client, which may have given up.
	acceptTimeout = 3 * time.Second
)

// A listener is a TCP socket of a port. Behind a gate it connects to the server first.
type listener struct {
	*net.TCPListener
	ctx  context.Context // of the port
	addr netip.AddrPort
	dial func(context.Context) (net.Conn, error)

	mu         sync.Mutex
	handshakes map[netip.AddrPort]*handshake // by client
}

// A handshake is a client whose SYN waits for the server, or has just passed. The listener's mutex guards it.
type handshake struct {
	client netip.AddrPort
	gate   *gate
	syn    flowtrack.Parsed
	began  time.Time
	cancel context.CancelFunc // ends the dial
	expiry *time.Timer
	server net.Conn // nil during the dial
}

func newListener(ctx context.Context, socket *net.TCPListener, dial func(context.Context) (net.Conn, error)) *listener {
	return &listener{TCPListener: socket, ctx: ctx, addr: serving.AddrPort(socket.Addr()), dial: dial, handshakes: make(map[netip.AddrPort]*handshake)}
}

// Accept returns the next client that has no server yet. It serves the others itself.
func (l *listener) Accept() (net.Conn, error) {
	for {
		client, err := l.TCPListener.Accept()
		if err != nil {
			return nil, err
		}
		server := l.takeServer(serving.AddrPort(client.RemoteAddr()))
		if server == nil {
			return client, nil
		}
		go func() {
			defer context.AfterFunc(l.ctx, func() { splice.Cut(client); splice.Cut(server) })()
			splice.Conns(client, server)
		}()
	}
}

func (l *listener) takeServer(client netip.AddrPort) net.Conn {
	l.mu.Lock()
	defer l.mu.Unlock()
	h := l.handshakes[client]
	if h == nil {
		return nil
	}
	server := h.server
	h.server = nil
	l.endLocked(h)
	return server
}

// hold handles a SYN that the filter has dropped. It does not keep syn.
func (l *listener) hold(g *gate, syn *flowtrack.Parsed) {
	l.mu.Lock()
	defer l.mu.Unlock()
	client := netip.AddrPortFrom(syn.Src(), syn.TCP().SrcPort())
	if h := l.handshakes[client]; h != nil && h.syn.TCP().Seq() != syn.TCP().Seq() {
		l.endLocked(h) // of an earlier socket with this port
	}
	switch h := l.handshakes[client]; {
	case h != nil && h.server != nil:
		h.admit()
	case h != nil:
		h.expiry.Reset(2*time.Since(h.began) + synSlack)
	case len(l.handshakes) < maxHandshakes:
		l.beginLocked(&handshake{client: client, gate: g, syn: *syn, began: time.Now()})
	}
}

func (l *listener) beginLocked(h *handshake) {
	ctx, cancel := context.WithCancel(l.ctx)
	h.syn.Packet, h.cancel = bytes.Clone(h.syn.Packet), cancel
	mark(&h.syn)
	h.expiry = time.AfterFunc(synSlack, func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.endLocked(h)
	})
	l.handshakes[h.client] = h
	go func() {
		server, err := l.dial(ctx)
		l.dialed(h, server, err)
	}()
}

// dialed gives the client the server's answer.
func (l *listener) dialed(h *handshake, server net.Conn, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err == nil {
		splice.SetAbortive(server, true)
		h.server = server
	}
	switch {
	case l.handshakes[h.client] != h, errors.Is(err, unix.ETIMEDOUT): // a SYN that follows begins anew
		l.endLocked(h)
	case err != nil:
		h.gate.inject(firewall.Refusal(h.syn.Packet), h.client.Addr())
		l.endLocked(h)
	default:
		h.expiry.Reset(acceptTimeout)
		h.admit()
	}
}

// admit lets the kernel answer the SYN.
func (h *handshake) admit() { h.gate.inject(h.syn.Packet, h.syn.Dst()) }

// admitWaiting lets the kernel answer all SYNs that wait for a server. Their clients get a server after Accept.
func (l *listener) admitWaiting() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, h := range l.handshakes {
		if h.server == nil {
			l.endLocked(h)
			h.admit()
		}
	}
}

// endLocked forgets a handshake, and resets its connection to the server. It may be called again.
func (l *listener) endLocked(h *handshake) {
	if l.handshakes[h.client] == h {
		delete(l.handshakes, h.client)
	}
	h.expiry.Stop()
	h.cancel()
	if h.server != nil {
		splice.Reset(h.server)
		h.server = nil
	}
}

// filter makes the kernel drop SYNs without a mark, or ends that.
func (l *listener) filter(on bool) error {
	if on {
		return attachFilter(l, dropSYNs)
	}
	err := control(l, func(fd int) error { return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DETACH_FILTER, 0) })
	if errors.Is(err, unix.ENOENT) {
		return nil // it has none
	}
	return err
}

func attachFilter(socket syscall.Conn, program []bpf.Instruction) error {
	raw, err := bpf.Assemble(program)
	if err != nil {
		return err
	}
	filter := make([]unix.SockFilter, len(raw))
	for i, in := range raw {
		filter[i] = unix.SockFilter{Code: in.Op, Jt: in.Jt, Jf: in.Jf, K: in.K}
	}
	return control(socket, func(fd int) error {
		return unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]})
	})
}

// control calls f with the descriptor of a socket.
func control(socket syscall.Conn, f func(fd int) error) (result error) {
	raw, err := socket.SyscallConn()
	if err == nil {
		err = raw.Control(func(fd uintptr) { result = f(int(fd)) })
	}
	return errors.Join(err, result)
}
