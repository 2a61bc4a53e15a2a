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

// streams opens flows of a client that have lasted, and were in use just now.
func (t testTable) streams(client netip.Addr, n int) (flows []*testFlow) {
	for port := range n {
		flows = append(flows, t.ask(client, 40000+port))
	}
	time.Sleep(streamAge)
	for _, f := range flows {
		f.Sent()
		f.Received()
	}
	return flows
}

func (t testTable) try(client netip.Addr, port uint16) error {
	_, _, err := t.GetOrOpen(netip.AddrPortFrom(client, port), func() (*testFlow, error) { return &testFlow{}, nil })
	return err
}

func countClosed(flows []*testFlow) (n int) {
	for _, f := range flows {
		if f.closed {
			n++
		}
	}
	return n
}

// Only streams in use refuse a new flow.
func TestStreamsInUseStay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table := newTable(t, 9)
		streams := table.streams(clientA, Share(9))
		if err := table.try(clientA, 1); !errors.Is(err, ErrFull) {
			t.Errorf("new flow beside streams in use: %v, want ErrFull", err)
		}
		table.ask(clientB, 1) // another client has its own share
		time.Sleep(minStreamIdle)
		for _, f := range streams[1:] {
			f.Sent()
		}
		if err := table.try(clientA, 1); err != nil || !streams[0].closed || countClosed(streams) != 1 {
			t.Errorf("new flow beside an idle stream: %v, and %d streams were evicted", err, countClosed(streams))
		}
	})
}

// Whichever kind of flow fills a table, the others keep their flows.
func TestCrowdEvictsItsOwnKind(t *testing.T) {
	const limit = 1500
	crowds := map[string]func(*testFlow){
		"is never answered": func(*testFlow) {},
		"asks once":         (*testFlow).Received,
		"asks for A and AAAA": func(f *testFlow) {
			f.Received()
			f.Sent()
			f.Received()
		},
	}
	for name, goOn := range crowds {
		synctest.Test(t, func(t *testing.T) {
			table := newTable(t, limit)
			others := table.streams(clientA, limit/5)
			time.Sleep(20 * time.Second) // as between the keepalives of WireGuard
			for port := range 50 {
				if f := table.ask(clientA, 50000+port); name != "is never answered" {
					others = append(others, f) // it waits for its answer
				}
			}
			for port := range 5 * limit {
				goOn(table.ask(clientA, port+1))
				time.Sleep(100 * time.Microsecond)
			}
			if n := countClosed(others); n > 0 {
				t.Errorf("a crowd that %s has evicted %d other flows", name, n)
			}
		})
	}
}

// A flow is finished only if it was short and has its answer, however late that was.
func TestIsFinished(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newTable(t, 10).ask(clientA, 1)
		for i, step := range []struct {
			after    time.Duration
			datagram func()
			finished bool
		}{{2 * streamAge, f.Received, true}, {0, f.Sent, false}, {time.Second, f.Received, true}, {streamAge, f.Received, false}} {
			time.Sleep(step.after)
			if step.datagram(); f.IsFinished() != step.finished {
				t.Errorf("after step %d: finished is %t", i, !step.finished)
			}
		}
	})
}

// Sessions that have ended do not keep new ones from growing up.
func TestDeadStreamsMakeRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table := newTable(t, 1500)
		table.streams(clientA, Share(1500))
		time.Sleep(time.Minute)
		var young []*testFlow
		for port := range 50 {
			young = append(young, table.ask(clientA, port+1))
		}
		if n := countClosed(young); n > 0 {
			t.Errorf("%d of 50 new flows were evicted", n)
		}
	})
}

// Streams to one port of a table leave room for another port.
func TestPortsOfOneTable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		portOf := func(k netip.AddrPort) netip.AddrPort { return netip.AddrPortFrom(k.Addr(), 1) }
		table := testTable{t, NewTable[netip.AddrPort, *testFlow](Config[netip.AddrPort]{Limit: 200, PortOf: portOf})}
		table.streams(clientA, 200)
		if a, b := table.try(clientA, 1), table.try(clientB, 1); !errors.Is(a, ErrFull) || b != nil {
			t.Errorf("a new flow to the full port: %v; to another one: %v", a, b)
		}
	})
}

// When the process's table is full, the largest part pays, even with streams in use.
func TestSharedTable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		part := func() testTable {
			table := testTable{t, NewShared[netip.AddrPort, *testFlow](Config[netip.AddrPort]{})}
			table.pool = &pool{limit: func() int { return 100 }}
			t.Cleanup(table.Close)
			return table
		}
		large, small := part(), part()
		small.pool = large.pool
		large.streams(clientA, 100)
		if err := large.try(clientA, 1); !errors.Is(err, ErrFull) {
			t.Errorf("a new flow of the part that fills the table: %v", err)
		}
		for port := range 10 {
			small.ask(clientB, port+1)
		}
		if large.Len() != 90 || small.Len() != 10 {
			t.Errorf("the parts have %d and %d flows, want 90 and 10", large.Len(), small.Len())
		}
		time.Sleep(UnansweredTimeout + 2*time.Second)
		if large.Len() != 90 || small.Len() != 0 {
			t.Errorf("after the timeout of unanswered flows the parts have %d and %d flows, want 90 and 0", large.Len(), small.Len())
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
