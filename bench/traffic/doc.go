// Package traffic generates and counts the traffic of the benchmarks: bulk TCP
// flows, TCP and UDP at a fixed rate, new connections, requests, round trips, and uploads
// and downloads with requests beside them ([Transfer]). It uses
// ordinary sockets of the network namespace in which it runs.
//
// A [Source] sends, a [Sink] receives. Both have counters that can be read at any
// time, so that a measurement can cover any part of a run. Each flow has a thread
// that makes blocking system calls, as in iperf3, so that the generator is not the
// bottleneck.
//
// With Verify every received byte is compared with the expected one (see
// [Pattern]). That costs the sink about as much as receiving.
package traffic

// Counters are the totals of a source or a sink.
type Counters struct {
	Bytes   uint64 `json:"bytes"`   // TCP or UDP payload
	Packets uint64 `json:"packets"` // UDP datagrams, connections or requests; 0 for bulk TCP

	// Nanoseconds is the time that a Trial sent for.
	Nanoseconds uint64 `json:"nanoseconds,omitempty"`

	// Receivers only:
	Disordered uint64 `json:"disordered,omitempty"` // datagrams that arrived after a later one of their flow, or twice
	Corrupt    uint64 `json:"corrupt,omitempty"`    // bytes that differ from those sent; only with Verify

	// Sources of requests and echo requests only:
	Answered uint64 `json:"answered,omitempty"`
	// RTT is the histogram of round trips in nanoseconds, in HdrHistogram's
	// compressed V2 format. A round trip begins when its request was due (see
	// Source). "" if there is none.
	RTT string `json:"rtt,omitempty"`
}
