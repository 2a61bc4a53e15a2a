//go:build linux

package guesttest

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/guest/gateway"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy/access"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// A Manager is a gateway with its node. It ends with the test.
type Manager struct {
	*gateway.Gateway //lockcheck:ignore only Resume replaces it, on the test's goroutine
	Swarm            *Swarm
	Events           *model.EventLog

	member *member
	stop   func()

	unreachable atomic.Bool

	mu    sync.Mutex
	conns []*conn
}

// Start makes a test parallel, and returns "a", the only manager of a new swarm.
func Start(t *testing.T) *Manager {
	t.Parallel()
	return NewSwarm(t).Manager("a")
}

// Manager starts a manager that listens on a loopback address. name is its ID and its host name.
func (s *Swarm) Manager(name string) *Manager {
	l := s.listen()
	m := s.newManager(name, l.Addr().(*net.TCPAddr).AddrPort())
	m.runSwitch()
	var accepting sync.WaitGroup
	accepting.Go(func() { m.accept(l) })
	s.t.Cleanup(func() {
		l.Close()
		accepting.Wait()
	})
	return m
}

// OfflineManager starts a manager without sockets. Tests pass their connections to Accept, or use
// [Swarm.Dial].
func (s *Swarm) OfflineManager(name string) *Manager {
	addr := netip.AddrFrom4([4]byte{192, 0, 2, name[0]}) // it cannot be bound
	m := s.newManager(name, netip.AddrPortFrom(addr, 2377))
	s.offline.Store(m.Addr(), m)
	return m
}

// Dial connects to an offline manager by a pipe. It is for [guest.Config].
func (s *Swarm) Dial(_ context.Context, addr string) (net.Conn, error) {
	m, ok := s.offline.Load(addr)
	if !ok {
		return nil, syscall.ECONNREFUSED
	}
	near, far := net.Pipe()
	m.(*Manager).serve(far)
	return near, nil
}

// listen returns a listener whose port is free for UDP too. Its random address keeps it so.
func (s *Swarm) listen() net.Listener {
	for {
		l, err := net.ListenTCP("tcp4", &net.TCPAddr{IP: net.IP{127, 1 + rand.N[byte](250), rand.N[byte](255), 1 + rand.N[byte](250)}})
		if err != nil {
			s.t.Fatal(err)
		}
		if udp, err := net.ListenUDP("udp4", net.UDPAddrFromAddrPort(l.Addr().(*net.TCPAddr).AddrPort())); err == nil {
			udp.Close()
			return l
		}
		l.Close()
	}
}

func (s *Swarm) newManager(name string, addr netip.AddrPort) *Manager {
	sw, err := dataplane.New(dataplane.Config{NoUnderlay: true, Workers: 1}) // stack ports work without Run
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(sw.Close)
	m := &Manager{Swarm: s, Events: model.NewEventLog(), member: &member{
		swarm: s, name: name, addr: addr, sw: sw, store: directory.NewStore(),
		networks: make(map[string]model.Network), acquired: make(map[string]int),
	}}
	m.member.rules = access.NewEnforcer(sw, m.member.store, "", func() {}, slog.New(slog.DiscardHandler))
	m.member.locked(func(s *Swarm) { s.members = append(s.members, m.member) })
	s.Edit(func(o *model.Outline) {
		o.Managers = append(o.Managers, model.ManagerOutline{ID: name, Hostname: name, Addr: addr.String()})
	})
	m.Resume()
	s.t.Cleanup(m.Stop)
	return m
}

// runSwitch runs the goroutines of the manager's switch, which read datagrams and answer denied packets.
// They would stop the clock of package synctest, so an offline manager has none.
func (m *Manager) runSwitch() {
	ctx, stop := context.WithCancel(context.Background())
	done := make(chan error)
	go func() { done <- m.member.sw.Run(ctx) }()
	m.Swarm.t.Cleanup(func() {
		stop()
		Check(m.Swarm.t, <-done)
	})
}

// Resume starts a stopped manager again, with a new gateway. Each image exposes port 8080/tcp.
func (m *Manager) Resume() {
	m.member.hasWritten.Store(false)
	g := gateway.New(gateway.Config{
		Swarm: m.member, Networks: m.member, Store: m.member.store, Hostname: m.member.name, Events: m.Events,
		ImagePorts: func(string) []directory.Port { return []directory.Port{{Target: 8080}} },
		Log:        slog.New(slog.DiscardHandler),
	})
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { _ = g.Run(ctx) }) // it returns no error
	m.stop = func() {
		cancel()
		running.Wait()
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.Gateway = g
}

// Stop stops the gateway, and fails the test unless it has released all networks. The manager keeps
// its port, and closes new connections.
func (m *Manager) Stop() {
	m.stop()
	m.member.locked(func(s *Swarm) {
		if len(m.member.acquired) > 0 {
			s.t.Errorf("manager %s has stopped, and still has the networks %v", m.member.name, m.member.acquired)
		}
	})
}

// CatchUp returns after the write with which a manager that has started checks its copy of raft.
func (m *Manager) CatchUp() {
	m.Swarm.t.Helper()
	eventually.Within(Patience).True(m.Swarm.t, "the manager has written", m.member.hasWritten.Load)
}

// SetLagging keeps changes of records and leases from the manager, which still has a leader. That is so after a pause.
func (m *Manager) SetLagging(lagging bool) {
	m.member.locked(func(s *Swarm) {
		m.member.lagging = lagging
		s.changed.Broadcast()
	})
}

// Addr returns the manager's HOST:PORT.
func (m *Manager) Addr() string { return m.member.addr.String() }

// SetCutOff takes the manager's leader away or gives it back. Without one its writes fail, and it
// learns of no change of records and leases.
func (m *Manager) SetCutOff(cutOff bool) {
	m.member.locked(func(s *Swarm) {
		m.member.cutOff = cutOff
		s.changed.Broadcast()
	})
}

// BeforeWrite makes the manager call f before each of its writes to raft. f may block, or be nil.
func (m *Manager) BeforeWrite(f func()) {
	m.member.locked(func(*Swarm) { m.member.beforeWrite = f })
}

// BeforeEnrol is [Manager.BeforeWrite] for the records of new guests alone.
func (m *Manager) BeforeEnrol(f func()) {
	m.member.locked(func(*Swarm) { m.member.beforeEnrol = f })
}

// PutLease stores a lease on the network "staging", as the gateway would.
func (m *Manager) PutLease(name, data string) {
	l := model.Lease{Name: name, Networks: []string{m.Swarm.Network("staging").ID}, Data: []byte(data)}
	_, err := m.member.CreateLease(context.Background(), l)
	Check(m.Swarm.t, err)
}

// Invite creates an invitation, and returns its token. The default name is "team", the default network
// "staging".
func (m *Manager) Invite(req types.InviteRequest) string {
	m.Swarm.t.Helper()
	if req.Name == "" {
		req.Name = "team"
	}
	if req.Networks == nil {
		req.Networks = []string{"staging"}
	}
	inv, err := m.CreateInvitation(context.Background(), req)
	Check(m.Swarm.t, err)
	return inv.Token
}

// Join returns an ephemeral guest of a new invitation; see [Manager.Invite].
func (m *Manager) Join(req types.InviteRequest) *guest.Client {
	m.Swarm.t.Helper()
	return Join(m.Swarm.t, guest.Config{Token: m.Invite(req)})
}

// WaitForState waits until the manager lists a guest in a state, and returns it.
func (m *Manager) WaitForState(guestID, state string) (listed types.Guest) {
	m.Swarm.t.Helper()
	eventually.Within(Patience).True(m.Swarm.t, "the guest is "+state, func() bool {
		listed, _ = m.Guest(context.Background(), guestID) // it may not be listed yet
		return listed.State == state
	})
	return listed
}

// A conn is a guest's connection at the manager's end.
type conn struct {
	net.Conn
	muted atomic.Bool
}

func (c *conn) Write(b []byte) (int, error) {
	if c.muted.Load() {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

func (m *Manager) accept(l net.Listener) {
	for {
		raw, err := l.Accept()
		if err != nil {
			return
		}
		m.serve(raw)
	}
}

func (m *Manager) serve(raw net.Conn) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.unreachable.Load() {
		_ = raw.Close() // the guest notices
		return
	}
	c := &conn{Conn: raw}
	m.conns = append(m.conns, c)
	m.Accept(c)
}

// SetUnreachable closes the manager's present and new TCP connections, or accepts new ones again.
func (m *Manager) SetUnreachable(unreachable bool) {
	m.unreachable.Store(unreachable)
	m.Disconnect()
}

// Mute discards all that the manager writes to its present TCP connections.
func (m *Manager) Mute() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, c := range m.conns {
		c.muted.Store(true)
	}
}

// Disconnect closes the manager's present TCP connections.
func (m *Manager) Disconnect() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, c := range m.conns {
		_ = c.Close() // it may be closed already
	}
	m.conns = nil
}
