package portmap

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// A scriptedMapper grants a lease of 20 minutes for each + of its script, and refuses for each -.
type scriptedMapper struct {
	script string
	asked  func()
}

func (*scriptedMapper) name() string                                { return "script" }
func (*scriptedMapper) probe(context.Context) error                 { return nil }
func (*scriptedMapper) check(context.Context, netip.AddrPort) error { return nil }
func (*scriptedMapper) unmap(context.Context, netip.AddrPort) error { return io.EOF }

func (m *scriptedMapper) mapPort(context.Context, uint16) (_ lease, err error) {
	if m.asked(); m.script[0] == '-' {
		err = io.EOF
	}
	m.script = m.script[1:]
	return lease{here, 20 * time.Minute}, err
}

func TestRenewalsAndRetries(t *testing.T) {
	// The keeper cannot listen for announcements then: a socket would stop virtual time.
	var taken *net.UDPConn
	eventually.NoError(t, "earlier keepers have closed the port", func() (err error) {
		taken, err = net.ListenUDP("udp4", &net.UDPAddr{Port: int(announcements.Port())})
		return err
	})
	defer taken.Close()
	synctest.Test(t, func(t *testing.T) {
		var events []any
		began := time.Now()
		k := newKeeper(Config{Internal: here, Gateway: here.Addr(), Changed: func(_ Mapping, ok bool) { events = append(events, ok) }})
		m := &scriptedMapper{"--++-++", func() {
			if events = append(events, time.Since(began).Minutes()); time.Since(began) == 24*time.Minute {
				k.cfg.Gateway = k.cfg.Gateway.Next()
			}
		}}
		k.mappers, k.routes = func(path) []mapper { return []mapper{m} }, time.Minute
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Minute)
		defer cancel()
		k.run(ctx)
		if got := fmt.Sprint(events); got != "[0 1 3 true 13 23 false 24 true false 25 true false]" {
			t.Errorf("the minutes of the requests, and the reports: %s", got)
		}
		if len(k.records) != 1 || k.records[0].Gateway != here.Addr() {
			t.Errorf("the records are %v, want that of the former gateway", k.records)
		}
	})
}

func TestMoveIsNoticedWithoutPolling(t *testing.T) {
	changed := make(chan struct{}, 1)
	changed <- struct{}{}
	k := newKeeper(Config{Internal: here, Gateway: here.Addr(), NetworkChanged: changed})
	if !k.wait(t.Context(), path{}, k.now(), time.Minute) {
		t.Error("another gateway is no move")
	}
}
