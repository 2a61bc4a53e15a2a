package gateway_test

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/guest/guesttest"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// openSession connects a guest to a new task of some managers, and returns the task's end.
func openSession(t *testing.T, c *guest.Client, managers ...*guesttest.Manager) net.Conn {
	t.Helper()
	const port = 5432
	task := managers[0].Swarm.Task("staging", "db", managers...)
	l, err := task.Listen(port)
	guesttest.Check(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), guesttest.Patience)
	defer cancel()
	near, err := guesttest.GuestHost(t, c, guesttest.Attach(t, c, "staging")).DialContext(ctx, "tcp", netip.AddrPortFrom(task.Addr(), port))
	guesttest.Check(t, err)
	far, err := l.Accept()
	guesttest.Check(t, err)
	for _, way := range [][2]net.Conn{{near, far}, {far, near}} {
		_, err = way[0].Write([]byte{1})
		guesttest.Check(t, err)
		_, err = way[1].Read(make([]byte, 1))
		guesttest.Check(t, err)
	}
	return far
}

func wantReset(t *testing.T, conn net.Conn) {
	t.Helper()
	conn.SetReadDeadline(time.Now().Add(guesttest.Patience))
	if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the task reads %v, want a reset", err)
	}
}

// vanish makes a guest fall silent, as a machine does that loses power.
func vanish(m *guesttest.Manager, c *guest.Client) {
	m.SetUnreachable(true)
	m.WaitForState(c.Status().ID, types.GuestDisconnected)
}

func TestPeersLearnOfTheEnd(t *testing.T) {
	for name, end := range map[string]func(*guesttest.Manager, *guest.Client) error{
		"guest rm": func(m *guesttest.Manager, c *guest.Client) error {
			return m.RemoveGuest(context.Background(), c.Status().ID)
		},
		"invite rm": func(m *guesttest.Manager, _ *guest.Client) error {
			return m.RemoveInvitation(context.Background(), "team")
		},
		"address released": func(m *guesttest.Manager, _ *guest.Client) error {
			m.Swarm.RemoveLease(m.Swarm.Leases()[0])
			return nil
		},
		"close": func(_ *guesttest.Manager, c *guest.Client) error { return c.Close() },
	} {
		for state, prepare := range map[string]func(*guesttest.Manager, *guest.Client){
			"connected": func(*guesttest.Manager, *guest.Client) {}, "vanished": vanish,
		} {
			if name == "close" && state == "vanished" {
				continue // no manager learns of it
			}
			t.Run(state+", "+name, func(t *testing.T) {
				m := guesttest.Start(t)
				c := m.Join(types.InviteRequest{})
				conn := openSession(t, c, m)
				prepare(m, c)
				guesttest.Check(t, end(m, c))
				wantReset(t, conn)
			})
		}
	}
}

// The manager sends its resets from the old address for over a second. The swarm may give that address out meanwhile.
func TestResetsLeaveTheAddressToItsNextOwner(t *testing.T) {
	m := guesttest.Start(t)
	c := m.Join(types.InviteRequest{})
	conn := openSession(t, c, m)
	addr := netip.MustParseAddrPort(conn.RemoteAddr().String()).Addr()
	other := m.Swarm.Task("staging", "cache", m).Addr()
	vanish(m, c)
	m.Swarm.RemoveLease(m.Swarm.Leases()[0])
	m.Swarm.AllocateNext("staging", addr)
	wantReset(t, conn)
	for _, ep := range m.Swarm.Endpoints("staging") {
		if ep.Addr == addr && ep.ID < strings.Repeat("z", 64) {
			t.Errorf("other nodes prefer endpoint %s to a new one with a larger ID", ep.ID)
		}
	}

	m.SetUnreachable(false)
	next := m.Join(types.InviteRequest{Name: "next"})
	e := guesttest.Attach(t, next, "staging")
	if e.Addr().Addr() != addr {
		t.Fatalf("the next guest has %v, want %v", e.Addr(), addr)
	}
	guesttest.Echo(t, guesttest.GuestHost(t, next, e).Dial(other))
}

// The second manager sees no packet of the connection, unless the guest shows it.
func TestIdleConnectionIsResetAfterAMove(t *testing.T) {
	a := guesttest.Start(t)
	b := a.Swarm.Manager("b")
	c := guesttest.Join(t, guest.Config{Token: a.Invite(types.InviteRequest{}), Managers: []string{a.Addr()}})
	conn := openSession(t, c, a, b)
	a.Stop()
	// The first packet may be a retransmission of the task, which adds no connection.
	eventually.Within(guesttest.Patience).True(t, "the second manager tracks the connection", func() bool { return b.TracksConnection(c.Status().ID) })
	guesttest.Check(t, b.RemoveGuest(t.Context(), c.Status().ID))
	wantReset(t, conn)
}

func TestConnectionOutlivesAnAbsence(t *testing.T) {
	m := guesttest.Start(t)
	c := m.Join(types.InviteRequest{})
	conn := guesttest.GuestHost(t, c, guesttest.Attach(t, c, "staging")).Dial(m.Swarm.Task("staging", "db", m).Addr())
	guesttest.Echo(t, conn)
	vanish(m, c)
	m.SetUnreachable(false)
	guesttest.Echo(t, conn)
}
