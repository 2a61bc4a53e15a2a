package e2e

import (
	"fmt"
	"io"
	"net"
	"os/exec"
	"regexp"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestBudgetOnLongLine: the node's receive buffer grows beyond net.core.rmem_max, and is still large after a pause, on
// a kernel that cannot undo a limit.
func TestBudgetOnLongLine(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	ss := lab.Program(t, "ss")
	b := (&budgetLab{program: ovndPath, mebibytes: 256, oldKernel: true, line: lab.Impairment{Delay: 50 * time.Millisecond}}).start(t)
	for way, kind := range map[string]byte{"egress": bulkDown, "published": bulkUp} {
		c, err := b.open(way)
		if err != nil {
			t.Fatal(err)
		}
		eventually.NoError(t, way+" has a receive buffer of a megabyte", func() error {
			if err := transferBulk(c, kind, 8<<20); err != nil {
				return err
			}
			time.Sleep(1500 * time.Millisecond) // the budget takes the connection for idle
			return b.near.host.Do(func() error {
				out, err := exec.Command(ss, "-tmn", "state", "established", "( sport = :6000 or dport = :7000 )").Output()
				if err == nil && !regexp.MustCompile(`rb\d{7}`).Match(out) {
					return fmt.Errorf("the sockets are\n%s", out)
				}
				return err
			})
		})
		_ = c.Close()
	}
}

// TestBudgetSpeed compares transfers over a long line with those of the previous release. The programs have a
// line each and run at the same time, so other load on the machine slows all of them.
func TestBudgetSpeed(t *testing.T) {
	tier.Soak(t)
	line := lab.Impairment{Delay: 50 * time.Millisecond, Up: 100e6, Down: 100e6, Queue: 100 * time.Millisecond}
	labs := []*budgetLab{
		{program: newestRelease(t), mebibytes: 512, line: line},
		{program: ovndPath, mebibytes: 512, line: line},
		{program: ovndPath, mebibytes: 256, line: line},
		{program: ovndPath, mebibytes: 256, line: line, oldKernel: true},
	}
	for _, b := range labs {
		b.start(t)
	}
	for _, way := range budgetWays {
		for _, kind := range []byte{bulkDown, bulkUp} {
			for _, flows := range []int{1, 4} {
				t.Run(fmt.Sprintf("%s-%c-%d", way, kind, flows), func(t *testing.T) {
					compareSpeeds(t, labs, func(b *budgetLab) (float64, error) { return b.speed(way, kind, flows, 32<<20) })
				})
			}
		}
	}
}

// compareSpeeds fails unless each lab has 0.95 times the speed of the first one, in the median.
func compareSpeeds(t *testing.T, labs []*budgetLab, measure func(*budgetLab) (float64, error)) {
	speeds, ratios := make([]float64, len(labs)), make([][]float64, len(labs))
	for range 3 {
		var round errgroup.Group
		for i, b := range labs {
			round.Go(func() (err error) {
				speeds[i], err = measure(b)
				return err
			})
		}
		if err := round.Wait(); err != nil {
			t.Fatal(err)
		}
		t.Logf("%.1f Mbit/s", speeds)
		for i := range labs {
			ratios[i] = append(ratios[i], speeds[i]/speeds[0])
		}
	}
	for i, b := range labs {
		if ratio := median(ratios[i]); ratio < 0.95 {
			t.Errorf("%d MiB, old kernel %v: %.2f times the speed of the previous release", b.mebibytes, b.oldKernel, ratio)
		}
	}
}

// speed returns the Mbit/s of a transfer on new connections, including their slow start.
func (b *budgetLab) speed(way string, kind byte, flows, size int) (float64, error) {
	var all errgroup.Group
	start := time.Now()
	for range flows {
		all.Go(func() error {
			c, err := b.open(way)
			if err != nil {
				return err
			}
			defer c.Close()
			return transferBulk(c, kind, size/flows)
		})
	}
	err := all.Wait()
	return float64(size) * 8 / 1e6 / time.Since(start).Seconds(), err
}

// openCrowd opens connections, and calls use with each. They end with the test.
func (b *budgetLab) openCrowd(t *testing.T, way string, count int, use func(net.Conn)) []net.Conn {
	conns := make([]net.Conn, count)
	var all errgroup.Group
	all.SetLimit(8)
	for i := range conns {
		all.Go(func() (err error) {
			if conns[i], err = b.open(way); err != nil {
				return fmt.Errorf("client %d: %w", i, err)
			}
			c := conns[i].(*net.TCPConn)
			t.Cleanup(func() { _, _ = c.SetLinger(0), c.Close() })
			_, _ = c.SetReadBuffer(64<<10), c.SetWriteBuffer(64<<10) // the machine's memory for TCP is limited too
			use(c)
			return nil
		})
	}
	if err := all.Wait(); err != nil {
		t.Fatal(err)
	}
	return conns
}

// TestBudgetServesCrowd: 1,500 clients were admitted while they were idle. Then all of them download at once, and
// more slowly than the server sends. Their usual buffers would not fit, so the node throttles them, and says so.
func TestBudgetServesCrowd(t *testing.T) {
	tier.Full(t)
	const pieces, piece = 16, 32 << 10
	for _, way := range budgetWays {
		t.Run(way, func(t *testing.T) {
			count := 1500
			if way == "proxy" || way == "forward" {
				tier.Soak(t) // the crowd overflows the node's UDP socket, and TCP backs off for a minute
				count = 1000 // each has three endpoints in the heap
			}
			b := (&budgetLab{program: ovndPath, mebibytes: 192}).start(t)
			var all errgroup.Group
			var failed atomic.Int32
			// After heavy loss BBR paces a few connections at some kbit/s, for minutes.
			for _, c := range b.openCrowd(t, way, count, func(c net.Conn) { _ = requestBulk(c, bulkReno, 0) }) {
				all.Go(func() error {
					err := requestBulk(c, bulkDown, pieces*piece)
					for i := 0; i < pieces && err == nil; i++ {
						time.Sleep(300 * time.Millisecond)
						_, err = io.CopyN(io.Discard, c, piece)
					}
					if err != nil {
						failed.Add(1)
					}
					return err
				})
			}
			if err := all.Wait(); err != nil {
				t.Errorf("%d clients have failed, the first with: %v; limits: %+v", failed.Load(), err, b.near.status().Limits)
			}
			// The kernel can reclaim the program's pages, of which huge pages map 30 MiB more. Its own buffers need the last quarter.
			if peak := b.near.memoryMB("VmHWM") - b.near.memoryMB("RssFile"); peak > b.mebibytes*3/4 {
				t.Errorf("the node has used %d MiB besides its program", peak)
			}
			b.near.expectInStatus("Throttled")
		})
	}
}

// TestBudgetPassesUnansweredMessages: sensors send small messages, and get no answer. No buffer holds anything, so the
// request that follows them does not wait.
func TestBudgetPassesUnansweredMessages(t *testing.T) {
	tier.Full(t)
	b := (&budgetLab{program: ovndPath, mebibytes: 112}).start(t)
	sensors := b.openCrowd(t, "published", 600, func(net.Conn) {})
	c, err := b.open("published")
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	var took []float64
	for range 7 {
		for _, sensor := range sensors {
			_ = requestBulk(sensor, bulkReno, 0)
		}
		time.Sleep(300 * time.Millisecond) // the sensors' period
		began := time.Now()
		if err := transferBulk(c, bulkDown, 1); err != nil {
			t.Fatal(err)
		}
		took = append(took, time.Since(began).Seconds())
	}
	if limits := b.near.status().Limits; median(took) > 0.1 || limits.Throttled > 0 {
		t.Errorf("requests take %.3f s; limits: %+v", took, limits)
	}
}

// TestBudgetHoldsStalled: 1,000 stalled connections leave room for the next client, also if they could use the credit of
// long lines.
func TestBudgetHoldsStalled(t *testing.T) {
	tier.Soak(t)
	for _, way := range []string{"guest", "published"} {
		for _, kind := range []byte{bulkDown, bulkStall} {
			t.Run(fmt.Sprintf("%s-%c", way, kind), func(t *testing.T) {
				b := (&budgetLab{program: ovndPath, mebibytes: 512, line: lab.Impairment{Delay: 5 * time.Millisecond}}).start(t)
				n := b.near
				if way == "guest" {
					n = b.startGuest(t)
				}
				b.openCrowd(t, way, 1000, func(c net.Conn) { go requestBulk(c, kind, 2<<20) })
				for range 2 { // the stalled connections fill their buffers during the first transfer
					speed, err := b.speed(way, bulkDown, 1, 2<<20)
					limits := n.status().Limits
					if t.Logf("%.0f Mbit/s beside %d MiB of buffers", speed, limits.Buffers>>20); err != nil || len(limits.Refused) > 0 {
						t.Fatalf("the next client: %v; limits: %+v", err, limits)
					}
				}
			})
		}
	}
}
