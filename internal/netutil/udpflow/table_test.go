package udpflow

import (
	"errors"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"
)

// A testFlow records whether the table has closed it.
type testFlow struct {
	Activity
	closed bool
}

func (f *testFlow) Close() { f.closed = true }

type testTable struct {
	*testing.T
	*Table[netip.AddrPort, *testFlow]
}

func newTable(t *testing.T, limit int) testTable {
	return testTable{t, NewTable[netip.AddrPort, *testFlow](Config[netip.AddrPort]{Limit: limit, ClientOf: netip.AddrPort.Addr})}
}

var clientA, clientB = netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2")

// ask opens a flow with one datagram of the client.
func (t testTable) ask(client netip.Addr, port int) *testFlow {
	t.Helper()
	f, _, err := t.GetOrOpen(netip.AddrPortFrom(client, uint16(port)), func() (*testFlow, error) { return &testFlow{}, nil })
	if err != nil {
		t.Fatalf("flow %s:%d: %v", client, port, err)
	}
	f.Sent()
	return f
}

// TestQuestionsFromNewPorts: a client sends ten times as many queries as the table
// has room for, each from a new port. None is refused, and none loses its flow
// before its answer arrives.
func TestQuestionsFromNewPorts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const limit, waiting = 1000, 100
		table := newTable(t, limit)
		var asked []*testFlow
		for port := range 10 * limit {
			asked = append(asked, table.ask(clientA, port+1))
			time.Sleep(time.Millisecond)
			if port >= waiting {
				f := asked[port-waiting]
				if f.closed {
					t.Fatalf("flow of query %d was evicted before its answer, with %d later ones open", port-waiting, waiting)
				}
				f.Received()
			}
		}
		if n := table.Len(); n != Share(limit) {
			t.Errorf("one client has %d flows, want %d", n, Share(limit))
		}
		if n := table.Evicted(); n != 10*limit-uint64(Share(limit)) {
			t.Errorf("%d flows were evicted, want all but the client's share", n)
		}
	})
}

// TestStreamsStay: queries do not evict streams. When all flows are streams in use,
// new ones are refused.
func TestStreamsStay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table := newTable(t, 9)
		open := func() (err error) {
			_, _, err = table.GetOrOpen(netip.AddrPortFrom(clientA, 999), func() (*testFlow, error) { return &testFlow{}, nil })
			return err
		}
		var streams []*testFlow
		for port := range 5 {
			f := table.ask(clientA, port+1)
			f.Received()
			f.Sent()
			streams = append(streams, f)
		}
		time.Sleep(5 * time.Second)
		for port := range 50 {
			table.ask(clientA, 100+port).Received()
		}
		last := table.ask(clientA, 200)
		last.Received()
		last.Sent()
		for i, f := range append(streams, last) {
			if f.closed {
				t.Errorf("stream %d was evicted by a query", i)
			}
		}
		if err := open(); !errors.Is(err, ErrFull) {
			t.Errorf("new flow beside streams in use: %v, want ErrFull", err)
		}
		table.ask(clientB, 1) // another client has its own share
		time.Sleep(6 * time.Second)
		if err := open(); err != nil {
			t.Errorf("new flow beside an idle stream: %v", err)
		}
		if last.closed {
			t.Error("the most recently used stream was evicted")
		}
	})
}

func TestExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table := newTable(t, 10)
		silent, served := table.ask(clientA, 1), table.ask(clientA, 2)
		served.Received()
		for _, step := range []struct {
			after          time.Duration
			silent, served bool // expected to be closed
		}{{29 * time.Second, false, false}, {time.Second, true, false}, {149 * time.Second, true, false}, {time.Second, true, true}} {
			time.Sleep(step.after)
			table.Expire(time.Now())
			if silent.closed != step.silent || served.closed != step.served {
				t.Errorf("%v later: unanswered flow closed: %t, answered flow closed: %t", step.after, silent.closed, served.closed)
			}
		}
	})
}

func TestClose(t *testing.T) {
	table := newTable(t, 10)
	f := table.ask(clientA, 1)
	table.Close()
	if !f.closed || table.Len() != 0 || len(table.perClient) != 0 {
		t.Errorf("after Close: flow closed: %t, %d flows and %d clients left", f.closed, table.Len(), len(table.perClient))
	}
	if _, _, err := table.GetOrOpen(netip.AddrPort{}, nil); !errors.Is(err, ErrClosed) {
		t.Errorf("GetOrOpen after Close: %v, want ErrClosed", err)
	}
}
