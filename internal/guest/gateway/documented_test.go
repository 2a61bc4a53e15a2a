package gateway

import (
	"crypto/sha256"
	"net"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/ovnd/ovnd/internal/testutil/claimtest"
)

func TestLimitsAreDocumented(t *testing.T) {
	claimtest.Documented(t, "guest-handshakes", maxPending, maxPendingOfAddr, helloTimeout)
	claimtest.Documented(t, "guest-handshake-rate", handshakeRate.rate, handshakeRate.burst, addrHandshakeRate.rate, addrHandshakeRate.burst)
	claimtest.Documented(t, "guest-join-rate", joinRate.rate, joinRate.burst)
	claimtest.Documented(t, "guest-connect-rate", connectRate.rate, connectRate.burst)
	claimtest.Documented(t, "guest-requests", requestRate.rate, requestRate.burst, maxRequests)
	claimtest.Documented(t, "guest-queue", claimtest.Bytes(queueBudget))
	claimtest.Documented(t, "grants", maxGrants)
}

func TestRateOfHandshakes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newDoor()
		entered := func(from netip.Addr) (n int) {
			for range handshakeRate.burst {
				if conn, _ := net.Pipe(); d.enter(conn, from) {
					d.pending.Leave(conn)
					n++
				}
			}
			return n
		}
		from, left := netip.MustParseAddr("192.0.2.1"), handshakeRate.burst
		for range handshakeRate.burst/addrHandshakeRate.burst + 2 {
			want := min(left, addrHandshakeRate.burst)
			if got := entered(from); got != want {
				t.Errorf("%s begins %d handshakes at once, want %d", from, got, want)
			}
			from, left = from.Next(), left-want
		}
	})
}

func TestRateOfNewGuests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		secret := []byte("secret")
		hash := sha256.Sum256(secret)
		g, inv := &Gateway{door: newDoor()}, &invitation{ID: "i", SecretHash: hash[:]}
		for i := range joinRate.burst + 1 {
			_, err := g.checkSecret(inv, secret)
			if limited := err != nil && strings.Contains(err.Error(), "joining with invitation"); limited != (i == joinRate.burst) {
				t.Fatalf("guest %d: %v", i, err)
			}
		}
	})
}
