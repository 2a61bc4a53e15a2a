package traffic_test

import (
	"context"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
	"go.uber.org/goleak"

	"github.com/ovnd/ovnd/bench/traffic"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

func TestMain(m *testing.M) { lab.Main(m) }

const (
	// window is the minimum time that a source sends.
	window = 300 * time.Millisecond
	// timeout is the limit for conditions that a machine without other load meets
	// within a moment.
	timeout = time.Minute
)

// exchange runs a source and a sink on one host's loopback, for at least window and
// until the source has sent enough. It returns the final counters of both, and the
// time that it took.
func exchange(t *testing.T, addr string, spec traffic.Spec, enough traffic.Counters) (sent, received traffic.Counters, took time.Duration) {
	t.Helper()
	h := lab.New(t).Host("h")
	defer goleak.VerifyNone(t, goleak.IgnoreCurrent())
	spec.To = netip.MustParseAddrPort(addr)
	var sink *traffic.Sink
	err := h.Do(func() (err error) {
		sink, err = traffic.NewSink(traffic.SinkSpec{Listen: spec.To, Verify: spec.Verify})
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	listening, stop := context.WithCancel(t.Context())
	defer stop()
	sinkErr := make(chan error, 1)
	go func() { sinkErr <- sink.Run(listening) }()

	source := traffic.NewSource(spec)
	sending, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	began := time.Now()
	watched := make(chan struct{})
	go func() {
		defer close(watched)
		defer cancel()
		time.Sleep(window)
		for sending.Err() == nil {
			if c := source.Counters(); c.Bytes >= enough.Bytes && c.Packets >= enough.Packets {
				return
			}
			time.Sleep(10 * time.Millisecond)
		}
	}()
	if err := h.Do(func() error { return source.Run(sending) }); err != nil {
		t.Fatal(err)
	}
	took = time.Since(began)
	<-watched
	// The sink may still be reading sent data. Lost data never arrives.
	want := source.Counters()
	eventually.Within(timeout).Holds(func() bool { return sink.Counters().Bytes >= want.Bytes })
	stop()
	if err := <-sinkErr; err != nil {
		t.Error(err)
	}
	return source.Counters(), sink.Counters(), took
}

func TestTCP(t *testing.T) {
	for _, addr := range []string{"127.0.0.1:5201", "[::1]:5201"} {
		for _, verify := range []bool{false, true} {
			sent, received, _ := exchange(t, addr, traffic.Spec{TCPFlows: 3, Congestion: "cubic", Verify: verify}, traffic.Counters{Bytes: 1})
			if received.Bytes == 0 || received.Bytes != sent.Bytes {
				t.Errorf("%s: %d bytes received of %d sent", addr, received.Bytes, sent.Bytes)
			}
			if received.Corrupt != 0 {
				t.Errorf("%s: %d bytes are wrong", addr, received.Corrupt)
			}
		}
	}
}

// A flow with a rate does not exceed it.
func TestTCPRate(t *testing.T) {
	const rate = 200e6
	sent, _, took := exchange(t, "127.0.0.1:5201", traffic.Spec{TCPFlows: 2, TCPRate: rate}, traffic.Counters{Bytes: rate / 100})
	if float64(sent.Bytes) > 1.2*rate/8*took.Seconds() {
		t.Errorf("sent %d bytes in %v, want a rate of %g bit/s", sent.Bytes, took, rate)
	}
}

func TestUDP(t *testing.T) {
	const size, rate = 100, 1000 // fits the smallest receive buffer, in case the sink does not run for a while
	for _, spec := range []traffic.Spec{{}, {UDPFlows: 3}, {Verify: true}} {
		spec.UDPRate, spec.UDPSize = rate, size
		for _, addr := range []string{"127.0.0.1:5201", "[::1]:5201"} {
			sent, received, took := exchange(t, addr, spec, traffic.Counters{Packets: rate / 20})
			if float64(sent.Packets) > 1.2*rate*took.Seconds() {
				t.Errorf("%s: sent %d datagrams in %v, want a rate of %d per second", addr, sent.Packets, took, rate)
			}
			if received.Packets != sent.Packets || received.Bytes != sent.Packets*size {
				t.Errorf("%s: received %d datagrams with %d bytes, want all %d that were sent", addr, received.Packets, received.Bytes, sent.Packets)
			}
			if received.Disordered != 0 || received.Corrupt != 0 {
				t.Errorf("%s: %d datagrams out of order and %d wrong bytes, want none", addr, received.Disordered, received.Corrupt)
			}
		}
	}
}

func TestEcho(t *testing.T) {
	for _, addr := range []string{"127.0.0.1:5201", "[::1]:5201"} {
		for _, udp := range []bool{false, true} {
			sent, _, _ := exchange(t, addr, traffic.Spec{EchoInterval: 10 * time.Millisecond, EchoUDP: udp}, traffic.Counters{Packets: 5})
			if sent.Answered != sent.Packets {
				t.Errorf("%s: %d of %d echo requests were answered, want all", addr, sent.Answered, sent.Packets)
			}
			rtts, err := hdrhistogram.Decode([]byte(sent.RTT))
			if err != nil {
				t.Fatal(err)
			}
			if rtts.TotalCount() != int64(sent.Answered) || rtts.Min() <= 0 || rtts.Max() > timeout.Nanoseconds() {
				t.Errorf("%s: implausible round trips: %d to %d ns", addr, rtts.Min(), rtts.Max())
			}
		}
	}
}

// Every request but the last of each connection is answered and timed, and an interval limits the rate.
func TestRR(t *testing.T) {
	for _, spec := range []traffic.Spec{{RR: 8}, {RR: 1, RRInterval: 10 * time.Millisecond}} {
		sent, received, took := exchange(t, "127.0.0.1:5201", spec, traffic.Counters{Packets: 20})
		if sent.Answered+uint64(spec.RR) != sent.Packets || received.Packets < sent.Answered || received.Packets > sent.Packets {
			t.Errorf("%d connections: %d requests sent, %d received and %d answered", spec.RR, sent.Packets, received.Packets, sent.Answered)
		}
		if time.Duration(sent.Packets-1)*spec.RRInterval > took {
			t.Errorf("sent %d requests in %v, want one in %v", sent.Packets, took, spec.RRInterval)
		}
	}
}

func TestUnknownCongestionControl(t *testing.T) {
	h := lab.New(t).Host("h")
	source := traffic.NewSource(traffic.Spec{
		To: netip.MustParseAddrPort("127.0.0.1:5201"), TCPFlows: 1, Congestion: "nonesuch",
	})
	if err := h.Do(func() error { return source.Run(t.Context()) }); err == nil {
		t.Error("Run accepted an unknown congestion control")
	}
}

// Connections are answered and counted, whichever end sends first.
func TestConnections(t *testing.T) {
	const enough = 20
	for name, request := range map[string]bool{"greeting": false, "request": true} {
		t.Run(name, func(t *testing.T) {
			sent, _, _ := exchange(t, "127.0.0.1:5201", traffic.Spec{Connect: 2, Request: request}, traffic.Counters{Packets: enough})
			if sent.Packets < enough {
				t.Errorf("%d connections were answered, want at least %d", sent.Packets, enough)
			}
		})
	}
}

// A source sends the sizes of a mix in turn.
func TestMix(t *testing.T) {
	var conn *net.UDPConn
	var trial *traffic.Trial
	mix := traffic.Mix{18, 548, 18, 1340}
	err := lab.New(t).Host("a").Do(func() (err error) {
		if conn, err = net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)}); err == nil {
			trial, err = traffic.NewTrial(traffic.Spec{To: conn.LocalAddr().(*net.UDPAddr).AddrPort(), UDPSize: 1340, UDPMix: &mix})
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	defer trial.Close()
	if sent, _, err := trial.Run(t.Context(), 1000, 8*time.Millisecond); sent != 8 || err != nil {
		t.Fatalf("sent %d: %v", sent, err)
	}
	conn.SetReadDeadline(time.Now().Add(time.Minute))
	for i := range 8 {
		if n, err := conn.Read(make([]byte, 2000)); n != mix[i%len(mix)] {
			t.Fatalf("datagram %d has %d bytes: %v", i, n, err)
		}
	}
}
