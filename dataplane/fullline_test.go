package dataplane

import (
	"net"
	"net/netip"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane/udp"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// Batches are not submitted together if the kernel may refuse one of them, whichever it is.
func TestBatchesNeedRoomAndGSO(t *testing.T) {
	w := &world{t: t, Lab: lab.New(t), snaps: make(map[string]*directory.Snapshot)}
	near, far := w.Host("near"), w.Host("far")
	w.Veth(1500, lab.End{Host: near, Name: "eth0", Addrs: []string{"192.0.2.1/24"}}, lab.End{Host: far, Name: "eth0", Addrs: []string{"192.0.2.2/24"}})
	tx := newTransmitter(w.node(near, "192.0.2.1", Config{SourcePorts: 2, SendBuffer: 208 << 10}).sw, 0, nil)
	to, noGSO := udp.NewAddr(netip.MustParseAddrPort("192.0.2.2:9")), udp.NewAddr(netip.MustParseAddrPort("192.0.2.2:10"))
	buf := make([]byte, 64*300)
	// With SO_NO_CHECK the kernel refuses UDP_SEGMENT.
	fd, _ := tx.sender.Message(0, noGSO, 1, buf, 300, 0)
	if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_NO_CHECK, 1); err != nil {
		t.Fatal(err)
	}
	tx.sender.Send(noGSO, 1, buf[:600], 300, 0)

	b := &batch{to: to, buf: buf, n: len(buf), size: 300}
	if !tx.haveRoom([]*batch{b, b}) {
		t.Error("no room for two batches")
	}
	if tx.haveRoom([]*batch{b, {to: noGSO, buf: buf, n: len(buf), size: 300}}) {
		t.Error("room for a second batch whose path refuses UDP_SEGMENT")
	}
	if tx.haveRoom([]*batch{b, b, b, b, b, b, b, b}) {
		t.Error("room for more small datagrams than the buffer holds")
	}
}

// A sandbox floods a network card that has all but stopped. The only worker goes on serving local sandboxes,
// and a node behind another card by the same socket.
func TestFullLineStallsNobody(t *testing.T) {
	w := &world{t: t, Lab: lab.New(t), snaps: make(map[string]*directory.Snapshot)}
	near, slow, fast := w.Host("near"), w.Host("slow"), w.Host("fast")
	w.Veth(1500, lab.End{Host: near, Name: "slow", Addrs: []string{"192.0.2.1/24"}}, lab.End{Host: slow, Name: "eth0", Addrs: []string{"192.0.2.2/24"}})
	w.Veth(1500, lab.End{Host: near, Name: "fast", Addrs: []string{"198.51.100.1/24"}}, lab.End{Host: fast, Name: "eth0", Addrs: []string{"198.51.100.2/24"}})
	fast.Route("192.0.2.0/24", "eth0", netip.MustParseAddr("198.51.100.1"))
	n := w.node(near, "192.0.2.1", Config{Workers: 1, SourcePorts: 1, SendBuffer: 208 << 10})
	behindSlow, behindFast := w.node(slow, "192.0.2.2", Config{}), w.node(fast, "198.51.100.2", Config{})
	w.network("net", 4097, 1450, "10.10.0.0/24")
	backup, app, db := n.sandbox("backup", "net", "10.10.0.2/24"), n.sandbox("app", "net", "10.10.0.3/24"), n.sandbox("db", "net", "10.10.0.4/24")
	sink, other := behindSlow.sandbox("sink", "net", "10.10.0.5/24"), behindFast.sandbox("other", "net", "10.10.0.6/24")
	backup.ping(sink, lab.Ping{})
	near.SlowCard(t, "slow", 8000)

	var conn net.PacketConn
	if err := backup.host.Do(func() (err error) { conn, err = net.ListenPacket("udp4", ":0"); return err }); err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	eventually.True(t, "the queue overflows", func() bool {
		for range 4000 {
			conn.WriteTo(make([]byte, 1400), &net.UDPAddr{IP: sink.addr.AsSlice(), Port: 9})
		}
		return n.sw.Stats().Total.Drops[DropNoBuffers.String()] > 0
	})
	app.ping(db, lab.Ping{})
	app.ping(other, lab.Ping{})

	// Only the packets in the socket's buffer are neither delivered nor dropped.
	near.Down("slow")
	eventually.True(t, "the queued packets count as dropped", func() bool {
		total := n.sw.Stats().Total
		return total.PortIn.Packets-total.Dropped() < 500
	})
	w.checkLedgers()
}
