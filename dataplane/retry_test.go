package dataplane

import (
	"net/netip"
	"testing"
	"time"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// TestRetryAllQueues: packets that have waited too long on an encrypted network are
// dropped, even while others wait for an ARP answer.
func TestRetryAllQueues(t *testing.T) {
	s := tables(t)
	s.retrier = &retrier{sw: s, epoch: &s.epochs[0], tx: &transmitter{}, tunWriter: &tunWriter{}, changed: make(chan struct{}, 1)}
	subnets := []directory.Subnet{{Prefix: netip.MustParsePrefix("10.10.0.0/16")}}
	s.SetNetwork(&directory.Snapshot{ID: "plain", VNI: 4097, Subnets: subnets})
	s.SetNetwork(&directory.Snapshot{ID: "sealed", VNI: 4098, Subnets: subnets, Encrypted: true})

	src, dst := netip.MustParseAddr("10.10.0.3"), netip.MustParseAddr("10.10.0.4")
	frame := make([]byte, pkt.MetaLen+encap.IPv4HeaderLen)
	encap.PutIPv4(frame[pkt.MetaLen:], src, dst, encap.ProtocolUDP, 0)
	plain, sealed := s.accounts["plain"], s.accounts["sealed"]
	if queued, _ := plain.neighbours.enqueue(dst, src, arpFrame{frame: frame, packets: 1}); !queued {
		t.Fatal("no room for a packet that waits for ARP")
	}
	if !sealed.unclaimed.add(sessionFrame{account: sealed, from: origin{node: new(crypto.Peer)}, frame: frame, packets: 1, until: time.Now().Add(-time.Second)}) {
		t.Fatal("no room for a packet from an unknown source")
	}
	if !s.retrier.retry() {
		t.Error("no packets wait, want one for ARP")
	}
	if drops := sealed.ledgers[0].drops[DropForeignNode].Load(); drops != 1 || sealed.queued() != 0 {
		t.Errorf("%d late packets dropped, %d still wait; want 1 and 0", drops, sealed.queued())
	}
}
