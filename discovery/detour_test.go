package discovery

import (
	"net/netip"
	"testing"
	"time"
)

// A firewall blocks datagrams from b to a, and opens later.
func TestDetourBeginsAndEnds(t *testing.T) {
	var a, b detours
	addrA, addrB := netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2")
	ping, now := []byte("ping"), time.Now()

	if a.sent(addrB, ping, now) != nil {
		t.Fatal("the first datagram takes a detour")
	}
	a.suspect(addrB, false, now.Add(silenceTime/2))
	if a.sent(addrB, ping, now) != nil {
		t.Fatal("a detour begins before an answer is due")
	}

	now = now.Add(silenceTime)
	a.suspect(addrB, false, now)
	asking := a.sent(addrB, ping, now)
	if asking == nil {
		t.Fatal("no detour to a silent port")
	}
	if got := b.heardLink(addrA, asking, now); string(got) != "ping" {
		t.Fatalf("the peer receives %q", got)
	}
	b.heardPort(addrA)
	if b.sent(addrA, ping, now) == nil {
		t.Fatal("the peer does not answer via the link")
	}

	a.heardPort(addrB)
	if a.sent(addrB, ping, now) != nil {
		t.Error("the detour outlasts the firewall")
	}
	if b.sent(addrA, ping, now.Add(askedTime)) != nil {
		t.Error("the peer's detour outlasts the request")
	}
}

func TestDetoursAreBounded(t *testing.T) {
	var d detours
	addr := netip.MustParseAddr("10.0.0.1")
	d.heardPort(addr)
	if len(d.byAddr) != 0 {
		t.Error("a stranger's datagram makes an entry")
	}
	for range maxDetours + 1 {
		d.sent(addr, nil, time.Now())
		addr = addr.Next()
	}
	if len(d.byAddr) > maxDetours {
		t.Errorf("%d entries, want at most %d", len(d.byAddr), maxDetours)
	}
}
