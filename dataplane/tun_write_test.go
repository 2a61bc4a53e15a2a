package dataplane

import (
	"bytes"
	"encoding/binary"
	"net/netip"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane/internal/clientnat"
	"github.com/ovnd/ovnd/dataplane/internal/ether"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/dataplane/tun"
	"github.com/ovnd/ovnd/dataplane/uring"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/lab"
)

// Forwarding works on a kernel that refuses every super-packet with a small last
// segment, as Linux 6.6.44 does (its check is repeated here), from another node and
// on the same one.
func TestSuperPacketsRefused(t *testing.T) {
	ring, write := newRing, writeSuper
	t.Cleanup(func() { newRing, writeSuper = ring, write }) // after the nodes have ended
	newRing = func() (*uring.Ring, error) { return nil, unix.ENOSYS }
	refused := make(chan struct{}, 1)
	writeSuper = func(q *tun.Queue, pieces []unix.Iovec) error {
		m, size := pkt.ParseMeta(unsafeBytes(&pieces[0])), -pkt.MetaLen
		for _, p := range pieces {
			size += int(p.Len)
		}
		if m.GSO != pkt.GSONone {
			needed := int(m.CsumStart) + 20
			if rest := size % int(m.GSOSize); size < int(m.GSOSize) || rest != 0 && rest <= needed {
				select {
				case refused <- struct{}{}:
				default:
				}
				return unix.EINVAL
			}
		}
		return q.Writev(pieces)
	}
	w := twoNodes(t, 1500, false)
	w.network("net", 4097, 1450, "10.10.0.0/16")
	a := w.nodes[0].sandbox("sa", "net", "10.10.0.3/16")
	for _, to := range []*sandbox{w.nodes[0].sandbox("sb", "net", "10.10.0.4/16"), w.nodes[1].sandbox("sc", "net", "10.10.0.5/16")} {
		// At most two segments of 1398 bytes: the last one lacks 30, so the length
		// is 22 more than one segment size.
		transfer(t, a, to, 2*1398-30)
		select {
		case <-refused:
		default:
			t.Error("no super-packet was refused: the test proves nothing")
		}
	}
	w.checkLedgers()
	for _, n := range w.nodes {
		if got := n.sw.Stats().Total.Drops[DropPortWrite.String()]; got != 0 {
			t.Errorf("%d packets were dropped, want none", got)
		}
	}
}

// Of two acknowledgments that wait for the same sandbox, the later one is written, and both are counted.
func TestLaterAcknowledgmentIsWritten(t *testing.T) {
	w, to := newTUNWriter(nil), new(portWriter)
	var frame []byte
	for number := range uint32(2) {
		frame = make([]byte, pkt.MetaLen+encap.IPv4HeaderLen+encap.TCPHeaderLen)
		packet := frame[pkt.MetaLen:]
		encap.PutIPv4(packet, netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("10.0.0.2"), encap.ProtocolTCP, encap.TCPHeaderLen)
		segment := packet[encap.IPv4HeaderLen:]
		binary.BigEndian.PutUint32(segment[8:], 1000+number)
		segment[12], segment[13], segment[14] = 5<<4, 0x10, 1 // no options, ACK, an open window
		ip, err := encap.ParseIP(packet)
		if err != nil {
			t.Fatal(err)
		}
		w.send(to, ether.Addrs{}, frame, &ip, 1, len(packet))
	}
	if len(w.queued) != 1 || w.queued[0].packets != 2 || !bytes.Equal(unsafeBytes(&w.queued[0].pieces[0]), frame) {
		t.Errorf("the queue is %+v, want the second acknowledgment for both", w.queued)
	}
}

func TestDeviceRefusesWirePacketsToo(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		a := r.port("a", "10.0.0.2", PortConfig{})
		r.port("b", "10.0.0.3", PortConfig{})
		lab.FailCall(t, unix.SYS_WRITEV, 0, unix.EINVAL)
		r.receive("n2", udpIn)
		r.sendSuper(a, tcpSuper(ipOf("10.0.0.2"), ipOf("10.0.0.3"), 3*1400))
		r.expect("drop port_write 4")
	})
}

func TestFullTablesHaveOneDropReason(t *testing.T) {
	equal(t, "rules", writeDrop(actionError(firewall.Full)), DropFlowsFull)
	equal(t, "clients", writeDrop(clientnat.ErrFull), DropFlowsFull)
}
