//go:build linux

package guesttest

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"flag"
	"io"
	"net"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/netstack/userstack"
)

// Patience limits each wait. A busy machine may not run a process for seconds.
const Patience = 30 * time.Second

// Main runs a package's tests, many at a time because they mostly wait, and fails if goroutines remain.
func Main(m *testing.M) {
	_ = flag.Set("test.parallel", "32") // the flag exists
	goleak.VerifyTestMain(m)
}

// Check ends the test after an error.
func Check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// WantError fails the test unless err is of a class and contains a text. The class may be nil.
func WantError(t testing.TB, err, class error, text string) {
	t.Helper()
	wrongClass := class != nil && !errors.Is(err, class)
	if err == nil || wrongClass || !strings.Contains(err.Error(), text) {
		t.Errorf("error %v, want one of class %v with %q", err, class, text)
	}
}

// Ended waits for the end of a client, an endpoint or a replacement, and returns its reason.
func Ended(t testing.TB, thing interface {
	Done() <-chan struct{}
	Err() error
},
) error {
	t.Helper()
	select {
	case <-thing.Done():
	case <-time.After(Patience):
		t.Fatalf("the %T has not ended", thing)
	}
	return thing.Err()
}

// Join returns a connected guest that ends with the test.
func Join(t testing.TB, cfg guest.Config) *guest.Client {
	t.Helper()
	c, err := guest.Join(t.Context(), cfg)
	Check(t, err)
	t.Cleanup(func() { _ = c.Close() }) // it returns no error
	eventually.Within(Patience).True(t, "the guest is connected", func() bool { return c.Status().Manager != "" })
	return c
}

// JoinError returns the error of a join that has to fail.
func JoinError(t testing.TB, cfg guest.Config) error {
	t.Helper()
	c, err := guest.Join(t.Context(), cfg)
	if err == nil {
		_ = c.Close() // it returns no error
		t.Fatal("the guest has joined")
	}
	return err
}

// Attach returns a new endpoint of a guest.
func Attach(t testing.TB, c *guest.Client, network string) *guest.Endpoint {
	t.Helper()
	e, err := c.Attach(t.Context(), network)
	Check(t, err)
	return e
}

// A Host is a TCP/IP stack on a network. It echoes TCP on [EchoPort], and ends with the test.
type Host struct {
	*userstack.Stack
	t testing.TB
}

// EchoPort is the port of each host's echo server.
const EchoPort = 7

func newHost(t testing.TB, cfg userstack.Config) *Host {
	stack, err := userstack.New(cfg)
	Check(t, err)
	t.Cleanup(stack.Close)
	l, err := stack.Listen(EchoPort)
	Check(t, err)
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			go ServeEcho(c)
		}
	}()
	return &Host{Stack: stack, t: t}
}

// ServeEcho returns all that a connection sends, and closes it.
func ServeEcho(c net.Conn) {
	defer c.Close()
	_, _ = io.Copy(struct{ io.Writer }{c}, struct{ io.Reader }{c}) // the client notices
}

// GuestHost returns a host on a guest's endpoint.
func GuestHost(t testing.TB, c *guest.Client, e *guest.Endpoint) *Host {
	h := newHost(t, userstack.Config{Addr: e.Addr(), MTU: e.MTU(), Send: c.Send})
	e.SetDeliver(h.Deliver)
	return h
}

// Task announces an endpoint, and returns a host with its address on the switches of some managers. Its
// packets leave through the manager that has last announced their destination, or else through all.
func (s *Swarm) Task(network, name string, managers ...*Manager) *Host {
	return s.TaskOf(model.ServiceOutline{}, network, name, managers...)
}

// TaskOf is like Task, for a task of a service.
func (s *Swarm) TaskOf(service model.ServiceOutline, network, name string, managers ...*Manager) *Host {
	n := s.Network(network)
	addr := s.Announce(network, directory.Endpoint{Name: name, ServiceID: service.ID, ServiceName: service.Name})
	ports := make([]atomic.Pointer[dataplane.StackPort], len(managers)) // the host may answer while they are added
	h := newHost(s.t, userstack.Config{Addr: addr, MTU: MTU, Send: func(frames [][]byte) {
		for i := range ports {
			port := ports[i].Load()
			if port == nil {
				continue
			}
			for _, frame := range frames {
				if s.routesVia(managers[i], frame) {
					port.Inject([][]byte{bytes.Clone(frame)})
				}
			}
		}
	}})
	for i, m := range managers {
		m.member.sw.SetNetwork(snapshotOf(n))
		port, err := m.member.sw.AddStackPort(dataplane.StackPortConfig{
			NetworkID: n.ID, EndpointID: name, MAC: encap.EndpointMAC(h.Addr()), Addrs: []netip.Addr{h.Addr()}, MTU: MTU, Deliver: h.Deliver,
		})
		Check(s.t, err)
		ports[i].Store(port)
	}
	return h
}

// routesVia reports whether a task sends a frame through a manager. The switch of a wrong manager would
// answer "host unreachable", which ends a slow handshake.
func (s *Swarm) routesVia(m *Manager, frame []byte) bool {
	ip, err := encap.ParseIP(frame[pkt.MetaLen:])
	if err != nil {
		return true // the switch counts it
	}
	owner, announced := s.owners.Load(ip.Dst())
	return !announced || owner == m.member
}

// Dial connects to the echo server at an address.
func (h *Host) Dial(to netip.Addr) net.Conn {
	h.t.Helper()
	ctx, cancel := context.WithTimeout(h.t.Context(), Patience)
	defer cancel()
	c, err := h.DialContext(ctx, "tcp", netip.AddrPortFrom(to, EchoPort))
	Check(h.t, err)
	return c
}

// Echo fails the test unless random bytes, more than one packet of them, return on a connection.
func Echo(t testing.TB, c net.Conn) {
	t.Helper()
	sent, got := make([]byte, 20_000), make([]byte, 20_000)
	rand.Read(sent)
	Check(t, c.SetDeadline(time.Now().Add(Patience)))
	_, err := c.Write(sent)
	Check(t, err)
	_, err = io.ReadFull(c, got)
	Check(t, err)
	if !bytes.Equal(got, sent) {
		t.Fatal("the echo differs")
	}
}

// Datagram returns a frame with a UDP packet of size bytes, for [guest.Client.Send].
func Datagram(src, dst netip.Addr, size int) []byte {
	const headerLen, udp = 20, 17
	frame := make([]byte, pkt.MetaLen+size)
	encap.PutIPv4(frame[pkt.MetaLen:], src, dst, udp, size-headerLen)
	encap.UDP(frame[pkt.MetaLen+headerLen:]).SetLength(size - headerLen)
	return frame
}
