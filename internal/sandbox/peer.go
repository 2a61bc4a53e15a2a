package sandbox

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane/veth"
	"github.com/ovnd/ovnd/internal/host/localsock"
	"github.com/ovnd/ovnd/internal/proc/proctree"
	"github.com/ovnd/ovnd/internal/sandbox/internal/netdev"
	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
	"github.com/ovnd/ovnd/internal/sandbox/sockets"
)

// A peer is the connection of one shim. The Server's mutex guards id and attached.
type peer struct {
	conn     *protocol.Conn
	session  *Session
	pid      int
	id       string // of the sandbox, once claimed
	attached bool
	holdsDir bool // see protocol.AttachMessage
}

// answer sends a message that contains only a text. It ignores errors, because listen
// notices when the shim has ended.
func (p *peer) answer(k protocol.NodeKind, text string) {
	_ = p.conn.SendInTime(protocol.NodeMessage{Kind: k, Text: text})
}

// serve handles one connection until it or ctx ends.
func (s *Server) serve(ctx context.Context, c *net.UnixConn) {
	defer func() { _ = c.Close() }()
	stop := context.AfterFunc(ctx, func() { _ = c.Close() })
	defer stop()
	p, err := s.admit(c)
	if err != nil {
		s.log.Warn("sandbox connection refused", "error", err)
		return
	}
	defer s.forget(p)

	m, err := s.attach(ctx, p)
	if err != nil {
		answer := protocol.NodeRefused
		if Gone(err) {
			answer = protocol.NodeGone
		}
		p.answer(answer, err.Error())
		s.log.Warn("sandbox not attached", "sandbox", m.ID, "pid", p.pid, "error", err)
		return
	}
	defer s.handler.Detach(m.ID)
	if m.SharesPIDs {
		defer p.killOrphans(proctree.MembersOf(p.pid))
	}
	s.log.Info("sandbox attached", "sandbox", m.ID, "pid", p.pid, "interfaces", len(m.Interfaces))
	_ = p.conn.SetReadDeadline(time.Time{})
	s.confirm(p)
	p.session.listen()
	s.log.Info("sandbox detached", "sandbox", m.ID)
}

// killOrphans ends the processes that a killed shim has left, as the kernel does in a PID namespace. A dying process loses
// its command line before its sockets close, so a shim that still has one has only lost its connection.
func (p *peer) killOrphans(members proctree.Members) {
	defer members.Close()
	if !IsInit(p.pid) {
		members.Kill()
	}
}

// admit accepts connections of processes of this user and of root. Root has every
// user's rights anyway, and in a container whoever mounted the socket granted them.
func (s *Server) admit(c *net.UnixConn) (*peer, error) {
	cred, err := localsock.PeerOf(c)
	if err != nil {
		return nil, err
	}
	if int(cred.Uid) != os.Geteuid() && cred.Uid != 0 {
		return nil, fmt.Errorf("peer has uid %d, not %d", cred.Uid, os.Geteuid())
	}
	p := &peer{conn: protocol.NewConn(c), pid: int(cred.Pid)}
	p.session = newSession(p.conn, s.log)
	p.session.shimPID = p.pid
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.peers) >= maxConnections {
		return nil, fmt.Errorf("there are %d connections already", maxConnections)
	}
	s.peers[p] = true
	return p, nil
}

func (s *Server) forget(p *peer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.peers, p)
	if s.ids[p.id] == p {
		delete(s.ids, p.id)
	}
	close(s.changed)
	s.changed = make(chan struct{})
}

// attach receives a sandbox's devices and passes them to the handler.
func (s *Server) attach(ctx context.Context, p *peer) (protocol.AttachMessage, error) {
	if err := p.conn.SetReadDeadline(time.Now().Add(helloTimeout)); err != nil {
		return protocol.AttachMessage{}, err
	}
	b, fds, err := p.conn.Receive()
	if err != nil {
		return protocol.AttachMessage{}, err
	}
	m, err := protocol.ParseAttach(b, len(fds))
	if err != nil {
		sys.CloseFDs(fds)
		return m, err
	}
	p.session.anySocket, p.session.holdsMore, p.holdsDir = m.AnySocket, m.HoldsMore, m.HoldsDir
	if m.Sockets {
		p.session.sockets = sockets.NewPool(func() error { return p.session.send(protocol.NodeMessage{Kind: protocol.NodeSockets}) }, nil)
	}
	if m.State.PIDFD { // the last one
		last := len(fds) - 1
		defer sys.CloseFDs(fds[last:])
		err = p.session.restore(m.State, fds[last])
		fds = fds[:last:last]
	} else {
		err = p.session.restore(m.State, -1)
	}
	files := make([]*os.File, len(fds))
	for i, fd := range fds {
		files[i] = os.NewFile(uintptr(fd), sys.TUNPath)
	}
	if err == nil {
		err = s.handOver(ctx, p, m, files)
	}
	if err != nil {
		sys.CloseFiles(files)
	}
	return m, err
}

// handOver passes the devices to the handler, and the resolver's sockets that follow
// them.
func (s *Server) handOver(ctx context.Context, p *peer, m protocol.AttachMessage, files []*os.File) error {
	a := Attachment{ID: m.ID, Token: m.Token, PID: p.pid, Session: p.session}
	for _, in := range m.Interfaces {
		dev := Devices{Interface: in, Queues: files[:in.Queues:in.Queues]}
		files = files[in.Queues:]
		switch err := dev.check(); {
		case err == nil:
			a.Devices = append(a.Devices, dev)
		case errors.Is(err, unix.EBADFD), errors.Is(err, veth.ErrRemoved):
			dev.Close() // the shim keeps the queues of a device that was removed
		default:
			return err
		}
	}
	if m.Resolver {
		a.Resolver = &Resolver{UDP: files[0], TCP: files[1]}
		if len(m.Inside) > 0 {
			a.Resolver.Inside, a.Resolver.Servers = files[2], m.Inside
		}
		if err := netdev.CheckResolver(a.Resolver); err != nil {
			return err
		}
	}
	if err := s.claim(p, m.ID); err != nil {
		return err
	}
	return s.handler.Attach(ctx, a)
}

// claim makes p the only connection of sandbox id.
func (s *Server) claim(p *peer, id string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closing {
		return errClosing
	}
	if s.ids[id] != nil {
		return fmt.Errorf("sandbox %s is attached already", id)
	}
	p.id = id
	s.ids[id] = p
	return nil
}

// confirm tells p that it is attached. If the server has said goodbye meanwhile, it
// tells p that too.
func (s *Server) confirm(p *peer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	p.attached = true
	p.answer(protocol.NodeAttached, "")
	close(p.session.confirmed)
	if s.closing {
		p.answer(protocol.NodeGoodbye, "")
	}
}

func (d Devices) check() error {
	for _, f := range d.Queues {
		if err := checkQueue(f, &d.Interface); err != nil {
			return err
		}
	}
	return nil
}

// checkQueue checks that f is a queue of a device that carries super-packets. The
// sandbox may choose the device's name.
func checkQueue(f *os.File, in *Interface) error {
	name := in.Name
	if in.Veth {
		if err := veth.Check(f); err != nil {
			return fmt.Errorf("interface %s: %w", name, err)
		}
		return nil
	}
	raw, err := f.SyscallConn()
	if err != nil {
		return fmt.Errorf("interface %s: %w", name, err)
	}
	ifr, err := unix.NewIfreq("")
	if err != nil {
		return fmt.Errorf("interface %s: %w", name, err)
	}
	cerr := raw.Control(func(fd uintptr) { err = unix.IoctlIfreq(int(fd), unix.TUNGETIFF, ifr) })
	if err := errors.Join(cerr, err); err != nil {
		return fmt.Errorf("interface %s: descriptor is not a TUN device's: %w", name, err)
	}
	const want = unix.IFF_NO_PI | unix.IFF_VNET_HDR
	if got := ifr.Uint16(); got&want != want {
		return fmt.Errorf("interface %s: TUN device has flags %#x, lacks some of %#x", name, got, want)
	}
	return nil
}
