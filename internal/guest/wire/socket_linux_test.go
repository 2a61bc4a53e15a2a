package wire

import (
	"net"
	"net/netip"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/udp/sendq"
)

// If the kernel refuses UDP_SEGMENT, a path sends single datagrams, and counts each. The manager's socket
// serves both address families.
func TestWithoutGSO(t *testing.T) {
	guest, manager := newPair(t, nil)
	conn, err := net.ListenUDP("udp", nil)
	if err != nil {
		t.Fatal(err)
	}
	raw, _ := conn.SyscallConn()
	_ = raw.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_NO_CHECK, 1) })
	if err != nil {
		t.Fatal(err)
	}
	at := &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1), Port: conn.LocalAddr().(*net.UDPAddr).Port}
	manager.useUDP(t, conn, true)
	if conn, err = net.DialUDP("udp", nil, at); err != nil {
		t.Fatal(err)
	}
	guest.useUDP(t, conn, true)
	eventually.Within(patience).True(t, "both ends use UDP", func() bool { return guest.UDP() && manager.UDP() })
	go guest.Read()
	go manager.Read()
	exchange(t, guest, manager)
	if !manager.path.Load().noGSO.Active() || guest.path.Load().noGSO.Active() {
		t.Error("the fallback is not active at the manager alone")
	}
}

// A queued datagram counts as sent. If it cannot leave the queue, the counters still add up.
func TestLossInQueueIsAccountedFor(t *testing.T) {
	conn, err := net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	var counters Counters
	s, err := NewSocket(conn, &counters)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	const size = 1000 + overhead
	run := sendq.Run{To: netip.MustParseAddrPort("127.0.0.1:0"), Data: make([]byte, 3*size), Size: size, Flows: sendq.Flow(0)} // port 0 fails
	sent, _ := s.udp.send(run, func() (int, error) { return 0, unix.EAGAIN })
	(&path{link: &Link{cfg: Config{Counters: &counters}}}).count(run, sent)
	eventually.Within(patience).True(t, "the datagrams are lost", func() bool { return counters.dropped(DropSend) == 3 })
	if got := counters.Stats(); 3+got.RxPackets != got.TxPackets+got.Drops["guest_send"] || got.RxBytes != got.TxBytes {
		t.Errorf("3 packets have left these counters: %+v", got)
	}
}
