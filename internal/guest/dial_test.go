package guest

import (
	"context"
	"net"
	"net/netip"
	"os"
	"testing"
	"time"
)

// The resolver waits 5 s for each of two dead name servers. The first address that it returns is dead too.
func TestDeadNameServers(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	_, port, _ := net.SplitHostPort(l.Addr().String())
	began, original := time.Now(), lookupIP
	defer func() { lookupIP = original }()
	lookupIP = func(ctx context.Context, _, _ string) ([]netip.Addr, error) {
		if deadline, _ := ctx.Deadline(); deadline.Sub(began) < 11*time.Second {
			return nil, os.ErrDeadlineExceeded
		}
		return []netip.Addr{netip.IPv6Loopback(), netip.MustParseAddr("::ffff:127.0.0.1")}, nil
	}
	conn, err := dialDirect(t.Context(), "manager.test:"+port)
	if err != nil {
		t.Fatal(err)
	}
	conn.Close()
}
