package stacklink

import (
	"bytes"
	"crypto/rand"
	"encoding/binary"
	"io"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/waiter"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/tcp/splice"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// setWord changes 16 bits of a segment, and keeps its checksum right (RFC 1624).
func setWord(segment encap.TCP, at int, value uint16) {
	sum := encap.Sum(^segment.Checksum()).Add(encap.Sum(^binary.BigEndian.Uint16(segment[at:]))).Add(encap.Sum(value))
	binary.BigEndian.PutUint16(segment[at:], value)
	segment.SetChecksum(sum.Checksum())
}

// A shrinkingPayload makes the send buffer smaller while gVisor reads it, as a sender may.
type shrinkingPayload struct {
	*bytes.Reader
	ep tcpip.Endpoint
}

func (p shrinkingPayload) Read(b []byte) (int, error) {
	p.ep.SocketOptions().SetSendBufferSize(tcpBufferMin, false)
	return p.Reader.Read(b)
}

func TestWriteReportsAllThatItHasRead(t *testing.T) {
	a, b := farHosts(t, "10.0.0.1", "10.0.0.2")
	client, _ := connect(a, b)
	ep := Budgeted(a.link, a.endpointOf(client), new(waiter.Queue))
	defer ep.Abort()
	const size = 20 << 10
	payload := shrinkingPayload{bytes.NewReader(make([]byte, size)), ep}
	if n, err := ep.Write(payload, tcpip.WriteOptions{}); err != nil || int(n) != size-payload.Len() {
		t.Errorf("wrote %d of the %d bytes that were read: %v", n, size-payload.Len(), err)
	}
}

func TestStatusCountsRefusedBytes(t *testing.T) {
	a, b := farHosts(t, "10.0.0.1", "10.0.0.2")
	client, server := connect(a, b)
	ep, peer := Budgeted(a.link, a.endpointOf(client), new(waiter.Queue)), b.endpointOf(server)
	defer ep.Abort()
	await := func(what string, is func(splice.Status) bool) {
		eventually.Within(testTimeout).True(t, what, func() bool { return is(StatusOf(ep)) })
	}
	peer.Shutdown(tcpip.ShutdownWrite)
	await("the FIN", func(s splice.Status) bool { return s.HasFIN })
	ep.Write(bytes.NewReader(make([]byte, 100)), tcpip.WriteOptions{})
	await("the ACK", func(s splice.Status) bool { return s.Unacked == 0 })
	a.drop.Store(new(func(encap.TCP) bool { return true }))
	ep.Write(bytes.NewReader(make([]byte, 7)), tcpip.WriteOptions{})
	peer.Abort()
	await("a reset with 7 bytes left", func(s splice.Status) bool { return s.Ended && s.Unacked == 7 })
}

// markUrgent makes the bytes at some offsets of the next stream urgent. Each has to be in a wire packet of its own.
func (h *host) markUrgent(offsets []int) {
	var first uint32
	mark := func(segment encap.TCP) bool {
		if len(segment.Payload()) > 0 && first == 0 {
			first = segment.Seq()
		}
		start := int(segment.Seq() - first)
		if i, _ := slices.BinarySearch(offsets, start); i < len(offsets) && len(segment.Payload()) > 0 {
			setWord(segment, header.TCPUrgentPtrOffset, uint16(min(offsets[i]-start+1, 0xffff)))
			setWord(segment, header.TCPDataOffset, binary.BigEndian.Uint16(segment[header.TCPDataOffset:])|encap.TCPFlagURG)
		}
		return false
	}
	h.drop.Store(&mark)
}

// readAll reads an endpoint to its end, in parts of a size.
func readAll(t *testing.T, ep tcpip.Endpoint, size int) (all []byte, err tcpip.Error) {
	eventually.Within(testTimeout).True(t, "the end of the stream", func() bool {
		for buf := make([]byte, size); ; {
			w := tcpip.SliceWriter(buf)
			var result tcpip.ReadResult
			if result, err = ep.Read(&w, tcpip.ReadOptions{}); err != nil {
				_, waits := err.(*tcpip.ErrWouldBlock)
				return !waits
			}
			if result.Count == 0 {
				t.Error("a read returns neither data nor an error")
			}
			all = append(all, buf[:result.Count]...)
		}
	})
	return all, err
}

func TestUrgentBytesAreSkipped(t *testing.T) {
	a, b := farHosts(t, "10.0.0.1", "10.0.0.2")
	sent := make([]byte, 200_000)
	rand.Read(sent)
	urgent := []int{0, 4999, 10000, 150_000, len(sent) - 1}
	want := bytes.Clone(sent)
	for _, at := range slices.Backward(urgent) {
		want = slices.Delete(want, at, at+1)
	}
	for _, size := range []int{1, 5000, 1 << 20} {
		client, server := connect(a, b)
		ep := Budgeted(b.link, b.endpointOf(server), new(waiter.Queue))
		a.markUrgent(urgent)
		client.Write(sent)
		client.CloseWrite()
		if got, err := readAll(t, ep, size); !bytes.Equal(got, want) {
			t.Errorf("reads of %d bytes: %d of %d bytes, or wrong ones: %v", size, len(got), len(want), err)
		}
		ep.Abort()
	}
}

func TestTooManyUrgentBytesReset(t *testing.T) {
	a, b := farHosts(t, "10.0.0.1", "10.0.0.2")
	client, server := connect(a, b)
	for seq := range uint32(maxUrgentBytes) {
		b.link.urgent.add(b.endpointOf(server), seq)
	}
	a.markUrgent([]int{0})
	client.Write([]byte("!"))
	for _, end := range []*gonet.TCPConn{server, client} {
		if n, err := end.Read(make([]byte, 1)); n > 0 || err == io.EOF {
			t.Errorf("an end reads %d bytes and %v, want a reset", n, err)
		}
	}
}

func TestHalfClosedReceiverSendsSACK(t *testing.T) {
	for name, addrs := range map[string][2]string{"IPv4": {"10.0.0.1", "10.0.0.2"}, "IPv6": {"fd00::1", "fd00::2"}} {
		t.Run(name, func(t *testing.T) {
			a, b := farHosts(t, addrs[0], addrs[1])
			client, server := connect(a, b)
			ep := Budgeted(b.link, b.endpointOf(server), new(waiter.Queue))
			defer ep.Abort()
			ep.Shutdown(tcpip.ShutdownWrite)
			must(io.ReadAll(client))
			var sacks atomic.Int32
			count := func(segment encap.TCP) bool {
				sacks.Add(int32(len(header.ParseTCPOptions(segment.Options()).SACKBlocks)))
				return false
			}
			b.drop.Store(&count)
			a.dropEvery(20)
			upload(t, client, 100<<10)
			must(io.CopyN(io.Discard, server, 100<<10))
			if s := a.link.Stats(); sacks.Load() == 0 || s.BadChecksum+s.Malformed > 0 {
				t.Errorf("%d SACK blocks; at the sender: %+v", sacks.Load(), s)
			}
		})
	}
}

// A connection without a sender gets one with its bulk data, also while small messages are on their way or lost.
func TestBulkDataGetsSender(t *testing.T) {
	for _, name := range []string{"idle", "after a message", "after a lost message", "half-closed"} {
		t.Run(name, func(t *testing.T) {
			a, b := farHosts(t, "10.0.0.1", "10.0.0.2")
			client, server := connect(a, b)
			a.link.senders.removeAll()
			count := 0
			drop := func(segment encap.TCP) bool {
				count++
				return count%40 == 0 || name == "after a lost message" && count < 3 && len(segment.Payload()) == 1
			}
			a.drop.Store(&drop)
			switch name {
			case "half-closed":
				server.CloseWrite()
				must(io.ReadAll(client))
			case "after a message", "after a lost message":
				client.Write([]byte{0})
			}
			upload(t, client, 300<<10)
			must(io.CopyN(io.Discard, server, 300<<10))
			if n := a.stack.Stats().TCP.FastRetransmit.Value(); n > 0 && name != "after a lost message" {
				t.Errorf("gVisor has seen %d losses", n)
			}
		})
	}
}

// A peer that has sent past the window has a later sequence number in its reset.
func TestResetPastZeroWindow(t *testing.T) {
	a, b := farHosts(t, "10.0.0.1", "10.0.0.2")
	client, server := connect(a, b)
	ep := b.endpointOf(server)
	upload(t, client, 2*TCPBufferDefault)
	eventually.Within(testTimeout).True(t, "a zero window", func() bool { return b.link.windows.count.Load() > 0 })
	overshoot := func(segment encap.TCP) bool {
		if low := binary.BigEndian.Uint16(segment[6:]); segment.Flags()&encap.TCPFlagRST != 0 && low < 0xff00 {
			setWord(segment, 6, low+100)
		}
		return false
	}
	a.drop.Store(&overshoot)
	a.endpointOf(client).Abort()
	eventually.Within(testTimeout).True(t, "the reset arrives", func() bool { return ep.EndpointState() == tcp.StateError })
}

func TestOrphansOfSilentPeersEnd(t *testing.T) {
	for name, test := range map[string]struct {
		isGone, answers bool
		lasts           time.Duration
	}{
		"gone":        {true, false, goneTimeout},
		"silent":      {false, false, orphanTimeout},
		"slow reader": {true, true, 0},
	} {
		t.Run(name, func(t *testing.T) {
			a, b := farHosts(t, "10.0.0.1", "10.0.0.2")
			ExpectGonePeers(a.link, func(peer netip.Addr) bool { return test.isGone && peer == b.addr })
			client, _ := connect(a, b)
			ep := a.endpointOf(client)
			a.dropEvery(1)
			ep.Close() // without a budget, so that only the test sweeps
			var lasted time.Duration
			for ; ep.EndpointState() != tcp.StateError && lasted < 2*orphanTimeout; lasted += orphanInterval {
				if test.answers {
					ep.Stats().(*tcp.Stats).SegmentsReceived.Increment()
				}
				a.link.orphans.sweep()
				a.link.orphans.stop()
			}
			if ended := ep.EndpointState() == tcp.StateError; ended == test.answers || ended && (lasted < test.lasts || lasted > test.lasts+2*orphanInterval) {
				t.Errorf("after %v the state is %v", lasted, ep.EndpointState())
			}
		})
	}
}

// The budget gives more memory to long lines, so it must not see what a sender adds to gVisor's round trips.
func TestBudgetSeesTrueRoundTrip(t *testing.T) {
	a, b := farHosts(t, "10.0.0.1", "10.0.0.2")
	client, server := connect(a, b)
	inner := a.endpointOf(client)
	ep, handshake := Budgeted(a.link, inner, new(waiter.Queue)), infoOf(inner).RTT
	defer ep.Abort()
	ep.Write(bytes.NewReader(make([]byte, 20<<10)), tcpip.WriteOptions{})
	must(io.CopyN(io.Discard, server, 20<<10))
	if got := ep.(*budgeted).receive.RoundTrip(); got != handshake || got < farRTT {
		t.Errorf("the round trip is %v, want the handshake's %v", got, handshake)
	}
}
