package ovnet_test

import (
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"
)

// datagramDelay is the time that a slowRelay takes for each datagram to the manager.
const datagramDelay = 5 * time.Millisecond

// A slowRelay stands between one guest and the manager. The guest's TLS connection overtakes its
// datagrams there.
type slowRelay struct {
	addr    string
	packets atomic.Int64 // datagrams of the guest that were no probes
}

func newSlowRelay(t *testing.T) *slowRelay {
	l := must(net.Listen("tcp", "127.0.0.9:0")) // no other test binds a port of this address
	r := &slowRelay{addr: l.Addr().String()}
	near, far := must(net.ListenPacket("udp", r.addr)), must(net.Dial("udp", managerAddr))
	t.Cleanup(func() { l.Close(); near.Close(); far.Close() })
	go relayStream(l)
	go r.relayDatagrams(near, far)
	return r
}

func relayStream(l net.Listener) {
	guest, err := l.Accept()
	if err != nil {
		return
	}
	defer guest.Close()
	manager := must(net.Dial("tcp", managerAddr))
	defer manager.Close()
	go io.Copy(guest, manager)
	io.Copy(manager, guest)
}

func (r *slowRelay) relayDatagrams(near net.PacketConn, far net.Conn) {
	const typePacket = 1 // docs/contributing/protocol.md, 9.4
	b := make([]byte, 2000)
	for first := true; ; first = false {
		n, guest, err := near.ReadFrom(b)
		if err != nil {
			return
		}
		if first {
			go relayAnswers(near, far, guest)
		}
		if b[0] == typePacket {
			r.packets.Add(1)
		}
		time.Sleep(datagramDelay)
		far.Write(b[:n])
	}
}

func relayAnswers(near net.PacketConn, far net.Conn, guest net.Addr) {
	b := make([]byte, 2000)
	for {
		n, err := far.Read(b)
		if err != nil {
			return
		}
		near.WriteTo(b[:n], guest)
	}
}
