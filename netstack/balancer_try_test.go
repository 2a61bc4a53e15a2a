package netstack

import (
	"errors"
	"net/netip"
	"syscall"
	"testing"
	"time"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/internal/flow/firewall"
)

// If two backends refuse an IPv6 client at once, the second try waits for its turn, and its result is read again.
func TestRefusedTryStaysRefused(t *testing.T) {
	refusals := make(chan []byte, 16)
	b, err := NewBalancer(BalancerConfig{Addr: netip.MustParsePrefix("10.0.0.2/24"), MTU: 1450, Send: func(frames [][]byte) {
		refusals <- append(make([]byte, pkt.MetaLen), firewall.Refusal(frames[0][pkt.MetaLen:])...)
	}})
	if err != nil {
		t.Fatal(err)
	}
	defer b.shutdown()
	r, one := b.newRace(nil), &try{to: netip.MustParseAddrPort("10.0.0.7:80")}
	if err := one.start(r); err != nil {
		t.Fatal(err)
	}
	defer one.abort()
	b.Deliver(<-refusals, 1)
	<-r.Wake
	for read := range 3 {
		if _, err := one.result(time.Now()); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("read %d of the result gives %v", read+1, err)
		}
	}
}
