package vip

import (
	"maps"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

func TestAliasFollowsUDPSockets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		addr, alias := netip.MustParseAddr("127.9.0.5"), netip.MustParseAddr("127.9.0.7")
		a := NewAlias(addr, alias)
		a.FollowSockets(os.Getpid)
		conn, err := net.ListenUDP("udp4", &net.UDPAddr{IP: alias.AsSlice()})
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		port := conn.LocalAddr().(*net.UDPAddr).AddrPort().Port()
		if port < firstClientPort {
			t.Skip("this machine gives clients the ports of servers")
		}
		reaches := func(want netip.Addr) bool {
			frame := message{from: client4, to: netip.AddrPortFrom(addr, port), udp: true}.frame()
			a.In(frame)
			return parse(t, frame).to.Addr() == want
		}
		// The kernel may skip a socket while other programs close theirs.
		eventually.Within(5*boundTTL).True(t, "a datagram reaches the socket", func() bool { return reaches(alias) })
		conn.Close()
		if time.Sleep(boundTTL); !reaches(alias) {
			t.Error("the list was read again too early")
		}
		if time.Sleep(time.Nanosecond); !reaches(addr) {
			t.Error("the list was not read again")
		}
		if time.Sleep(unboundTTL + 1); !a.sockets.list.Load().isStale(0) {
			t.Error("a server that starts would not be seen soon")
		}
	})
}

func TestBindingsOfSockets(t *testing.T) {
	const list = `sl local_address rem_address
		0: 0500000A:0001 00000000:0000
		1: 0700000A:0001 00000000:0000
		2: 0700000A:0002 00000000:0000
		3: 0700000A:0003 0900000A:0035
		4: 00000000000000000000000000000000:0004 00000000000000000000000000000000:0000
		5: 0000000000000000FFFF00000700000A:0005 00000000000000000000000000000000:0000
		6: 0100007F:0006 00000000:0000`
	file, got := filepath.Join(t.TempDir(), "udp"), map[uint16]binding{}
	if err := os.WriteFile(file, []byte(list), 0o600); err != nil {
		t.Fatal(err)
	}
	s := NewAlias(netip.MustParseAddr("10.0.0.5"), netip.MustParseAddr("10.0.0.7")).sockets
	s.read(file, got)
	s.read(file+"6", got)
	if want := map[uint16]binding{1: ownAddr, 2: aliasListening, 3: aliasConnected, 4: wildcard, 5: aliasListening, 6: unbound}; !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
