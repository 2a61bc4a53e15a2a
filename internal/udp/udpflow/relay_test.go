package udpflow

import (
	"bytes"
	"context"
	"errors"
	"net"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ovnd/ovnd/internal/udp/datagram"
)

// A fakeConn is a destination that gets datagrams and reports errors on demand.
type fakeConn struct {
	got      []byte // the first byte of each datagram
	writeErr error  // for the next Write
	reads    chan error
	closed   chan struct{}
}

func newFakeConn() *fakeConn { return &fakeConn{reads: make(chan error), closed: make(chan struct{})} }

func (c *fakeConn) Read([]byte) (int, error) {
	select {
	case err := <-c.reads:
		return 1, err
	case <-c.closed:
		return 0, net.ErrClosed
	}
}

func (c *fakeConn) Write(b []byte) (int, error) {
	if err := c.writeErr; err != nil {
		c.writeErr = nil
		return 0, err
	}
	c.got = append(c.got, b[0])
	return len(b), nil
}

func (c *fakeConn) Close() error { close(c.closed); return nil }

// start returns a relay with the flow f.
func start(t *testing.T, f *RelayFlow) *Relay[int, *RelayFlow] {
	t.Helper()
	r := NewRelay[int, *RelayFlow](t.Context(), Config[int]{Limit: 1}, nil)
	t.Cleanup(r.Close)
	if _, err := r.Flow(0, func() (*RelayFlow, error) { return f, nil }); err != nil {
		t.Fatal(err)
	}
	return r
}

// Each datagram that is sent during a dial arrives in order, is refused, or is reported as lost.
func TestQueue(t *testing.T) {
	for _, outcome := range []string{"connects", "fails", "is closed"} {
		synctest.Test(t, func(t *testing.T) {
			c, dialed, lost := newFakeConn(), make(chan error), 0
			f := &RelayFlow{
				Dial: func(context.Context) (Conn, error) { return c, <-dialed },
				Lost: func(r datagram.Run, _ error) { lost += r.Count() },
			}
			r := start(t, f)
			const size, room = maxQueued/64 - queueOverhead, 64
			send := func(i byte) (isLost bool) {
				before := lost
				datagram.Deliver(f, datagram.One(bytes.Repeat([]byte{i}, size)))
				isLost, lost = lost > before, before
				return isLost
			}
			for i := range byte(room + 1) {
				if send(i) != (i == room) {
					t.Errorf("datagram %d is lost: %t", i, i != room)
				}
			}
			wantLost, wantFlows := room, 0
			switch outcome {
			case "connects":
				wantLost, wantFlows = 0, 1
			case "fails":
				dialed <- syscall.ENETUNREACH
			default:
				f.Close()
			}
			close(dialed)
			synctest.Wait()
			if lost != wantLost || len(c.got) != room-wantLost || r.Len() != wantFlows || allQueued.Load() != 0 {
				t.Errorf("the dial %s: %d datagrams lost, %d arrived, %d flows", outcome, lost, len(c.got), r.Len())
			}
			if send(room) != (wantFlows == 0) {
				t.Errorf("the dial %s: a later datagram is lost: %t", outcome, wantFlows != 0)
			}
			for i, b := range c.got {
				if int(b) != i {
					t.Fatalf("datagrams arrived in the order %v", c.got)
				}
			}
		})
	}
}

// An ICMP error about an earlier datagram ends only a fragile flow, whether a read or a write finds it.
func TestICMPErrors(t *testing.T) {
	for _, icmp := range []error{syscall.ECONNREFUSED, syscall.EMSGSIZE} {
		for _, test := range []struct{ fragile, byWrite bool }{{false, false}, {false, true}, {true, false}, {true, true}} {
			synctest.Test(t, func(t *testing.T) {
				c, reports := newFakeConn(), make(chan error, 2)
				f := &RelayFlow{End: datagram.EndOf(c), Fragile: test.fragile, Report: func(err error) { reports <- err }}
				r := start(t, f)
				if test.byWrite {
					c.writeErr = icmp
					if datagram.Deliver(f, datagram.One([]byte{1})); len(c.got) != 1 {
						t.Errorf("%v, %+v: the datagram after the error was not sent", icmp, test)
					}
				} else {
					c.reads <- icmp
				}
				synctest.Wait()
				if ended := r.Len() == 0; ended != test.fragile {
					t.Errorf("%v, %+v: the flow has ended: %t", icmp, test, ended)
				}
				if !test.fragile && !errors.Is(<-reports, icmp) {
					t.Errorf("%v, %+v: another error was reported", icmp, test)
				}
			})
		}
	}
}

// The relay expires its flows: an answered one later than a brief one.
func TestExpiry(t *testing.T) {
	for brief, want := range map[bool]time.Duration{true: 2 * time.Minute, false: 3 * time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			c, ended, begin := newFakeConn(), make(chan struct{}), time.Now()
			start(t, &RelayFlow{End: datagram.EndOf(c), Brief: brief, Client: datagram.EndOf(newFakeConn()), Ended: func() { close(ended) }})
			c.reads <- nil
			<-ended
			if took := time.Since(begin); took < want || took > want+2*time.Second {
				t.Errorf("brief %t: the flow ended after %v, want %v", brief, took, want)
			}
		})
	}
}

// A server's context ends first, and the server may start a flow before it closes the relay.
func TestCloseWaitsForDialAfterCancel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		r, ended := NewRelay[int, *RelayFlow](ctx, Config[int]{}, nil), false
		cancel()
		f := &RelayFlow{
			Dial:  func(ctx context.Context) (Conn, error) { time.Sleep(time.Second); return nil, ctx.Err() },
			Ended: func() { ended = true },
		}
		if _, err := r.Flow(0, func() (*RelayFlow, error) { return f, nil }); err != nil {
			t.Fatal(err)
		}
		r.Close()
		if !ended {
			t.Error("Close returned before the flow had ended")
		}
		time.Sleep(time.Second)
	})
}
