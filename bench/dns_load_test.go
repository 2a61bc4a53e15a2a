package bench

import (
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/lab"
)

// A busy machine may not run the sender before its window is over.
func TestLateDNSLoadSendsQueries(t *testing.T) {
	load := dnsLoad{server: netip.MustParseAddrPort("127.0.0.1:5353"), rate: 10, window: time.Second}
	if err := lab.New(t).Host("a").Do(func() error {
		silent, err := net.ListenUDP("udp4", net.UDPAddrFromAddrPort(load.server))
		if err != nil {
			return err
		}
		t.Cleanup(func() { silent.Close() })
		return load.open(1)
	}); err != nil {
		t.Fatal(err)
	}
	defer load.close()
	start, query := time.Now().Add(-2*load.window), make([]byte, 12)
	if sent, err := load.pace(t.Context(), []*inFlight{{conn: load.conns[0]}}, query, start); sent != 10 || err != nil {
		t.Errorf("at a fixed rate: %d queries, %v; want the window's 10", sent, err)
	}
	if sent, _, err := load.askInTurn(t.Context(), load.conns[0], query, start); sent != 1 || err != nil {
		t.Errorf("a waiting client: %d queries, %v; want 1", sent, err)
	}
}
