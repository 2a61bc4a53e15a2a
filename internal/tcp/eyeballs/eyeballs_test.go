package eyeballs

import (
	"context"
	"errors"
	"io"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

type conn struct {
	name   string
	closed atomic.Bool
}

func (c *conn) Close() error {
	c.closed.Store(true)
	return nil
}

func works(c *conn) Way[*conn] { return func(context.Context) (*conn, error) { return c, nil } }
func fails(err error) Way[*conn] {
	return func(context.Context) (*conn, error) { return nil, err }
}

func TestFirstWayIsEnough(t *testing.T) {
	got, err := First(t.Context(), works(&conn{name: "first"}), func(ctx context.Context) (*conn, error) {
		<-ctx.Done() // only on a stalled machine
		return nil, ctx.Err()
	})
	if err != nil || got.name != "first" {
		t.Errorf("got %v, %v", got, err)
	}
}

func TestLateConnectionIsClosed(t *testing.T) {
	late := &conn{name: "late"}
	got, err := First(t.Context(), func(ctx context.Context) (*conn, error) {
		<-ctx.Done()
		return late, nil
	}, fails(io.EOF), works(&conn{name: "third"}))
	if err != nil || got.name != "third" || got.closed.Load() {
		t.Fatalf("got %v, %v", got, err)
	}
	for end := time.Now().Add(10 * time.Second); !late.closed.Load(); time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("the late connection stays open")
		}
	}
}

// The first eight ways have a round trip each to themselves, and so have all ways on a fast line.
func TestManyRefusalsTakeFewRoundTrips(t *testing.T) {
	const near, far = 10 * time.Millisecond, 200 * time.Millisecond
	for _, c := range []struct {
		roundTrip   time.Duration
		ways, trips int
	}{{far, 2, 2}, {far, 8, 8}, {far, 60, 10}, {far, 500, 11}, {near, 60, 60}} {
		ways, roundTrip, want := c.ways, c.roundTrip, time.Duration(c.trips)
		synctest.Test(t, func(t *testing.T) {
			var tries atomic.Int64
			began := time.Now()
			_, err := FirstOfMany(t.Context(), HeadStart, make([]int, ways), func(context.Context, int) (*conn, error) {
				tries.Add(1)
				time.Sleep(roundTrip)
				return nil, syscall.ECONNREFUSED
			})
			if took := time.Since(began); !errors.Is(err, syscall.ECONNREFUSED) || int(tries.Load()) != ways || took != want*roundTrip {
				t.Errorf("%d of %d ways ran in %v, want %v: %v", tries.Load(), ways, took, want*roundTrip, err)
			}
		})
	}
}

// If the dialer's own line is down, all ways are silent, and their servers accept them when it returns.
func TestSilenceSlowsTheTries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var tries atomic.Int64
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		_, err := FirstOfMany(ctx, HeadStart, make([]int, 100), func(ctx context.Context, _ int) (*conn, error) {
			if ctx.Err() == nil {
				tries.Add(1)
			}
			<-ctx.Done()
			return nil, ctx.Err()
		})
		if err == nil || tries.Load() != 17 {
			t.Errorf("%d ways ran in 10 s, want 17: %v", tries.Load(), err)
		}
	})
}

// Servers also accept the tries that lose, and a worker may serve only one connection.
func TestRefusalsStartOneWayEach(t *testing.T) {
	const refusing = 20
	synctest.Test(t, func(t *testing.T) {
		var tries atomic.Int64
		_, err := FirstOf(t.Context(), make([]int, 3*refusing), func(context.Context, int) (*conn, error) {
			turn := tries.Add(1)
			if time.Sleep(200 * time.Millisecond); turn <= refusing {
				return nil, syscall.ECONNREFUSED
			}
			return new(conn), nil
		})
		if time.Sleep(time.Second); err != nil || tries.Load() != refusing+1 {
			t.Errorf("%d ways ran, want %d: %v", tries.Load(), refusing+1, err)
		}
	})
}

func TestAllFail(t *testing.T) {
	_, err := First(t.Context(), fails(io.EOF), fails(io.ErrClosedPipe))
	if !errors.Is(err, io.EOF) || !errors.Is(err, io.ErrClosedPipe) || err.Error() != "EOF; io: read/write on closed pipe" {
		t.Errorf("got %v", err)
	}
	if _, err := First[*conn](t.Context()); err == nil {
		t.Error("no ways, and no error")
	}
}

// A service may have hundreds of tasks, and each way would take a turn of its round robin.
func TestEndOfContextEndsTheAttempts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if got, err := First(ctx, fails(context.Canceled), works(new(conn))); !errors.Is(err, context.Canceled) {
			t.Errorf("got %v, %v", got, err)
		}
	})
}

// A second way would count as a second refusal of one connection.
func TestShortageEndsTheAttempts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // so that the head start cannot pass
		if got, err := First(t.Context(), fails(syscall.ENOMEM), works(new(conn))); !errors.Is(err, syscall.ENOMEM) {
			t.Errorf("got %v, %v", got, err)
		}
	})
}
