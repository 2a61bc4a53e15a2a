package bench

import (
	"math"
	"net"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// A line carries 10 Mbit/s for three seconds and 100 for one, and the first reading is two seconds late.
func TestIntervalsOfLateReadings(t *testing.T) {
	at := func(d time.Duration, bits uint64) (i instant) {
		i.at, i.sinks[1].Clock, i.sinks[1].Bytes = d, d, bits/8
		return i
	}
	w := window{from: at(time.Second, 0), to: at(5*time.Second, 130e6)}
	w.readings = []instant{w.from, at(4*time.Second, 30e6), w.to}
	isNear := func(a, b float64) bool { return math.Abs(a-b) < 1e-9 }
	if got := w.intervals(); got.Seconds != 2 || !slices.EqualFunc(got.Values, []float64{0.010, 0.055}, isNear) {
		t.Errorf("intervals %+v, want 2 s each of 10 and 55 Mbit/s", got)
	}
}

// A program that chooses no congestion control, as a gateway, gets the run's. One of the two is not the machine's default.
func TestCongestionOfOtherPrograms(t *testing.T) {
	for _, want := range []string{"reno", "cubic"} {
		p, err := open(t.Context(), &setup{mtu: 1500, congestion: want}, Veth)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(p.close)
		var got string
		err = p.ends[0].host.Do(func() error {
			conn, err := net.DialTCP("tcp", nil, net.TCPAddrFromAddrPort(p.ends[1].addr))
			if err != nil {
				return err
			}
			defer conn.Close()
			raw, _ := conn.SyscallConn()
			return raw.Control(func(fd uintptr) { got, _ = unix.GetsockoptString(int(fd), unix.IPPROTO_TCP, unix.TCP_CONGESTION) })
		})
		if err != nil || got != want {
			t.Errorf("congestion control %q, want %q; error %v", got, want, err)
		}
	}
}
