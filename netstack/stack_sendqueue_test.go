package netstack

import (
	"bytes"
	"encoding/binary"
	"net/netip"
	"slices"
	"sync"
	"testing"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
)

// A testSegment describes a TCP segment of a stack.
type testSegment struct {
	to       byte // last byte of the destination address
	port     uint16
	seq, ack uint32
	flags    uint16 // besides ACK
	window   uint16
	options  int // bytes
	payload  int
	complete bool // the checksum is not partial
}

func (s testSegment) frame() []byte {
	b := make([]byte, pkt.MetaLen+encap.IPv4HeaderLen+encap.TCPHeaderLen+s.options+s.payload)
	if !s.complete {
		pkt.Meta{Flags: pkt.NeedsChecksum, CsumStart: encap.IPv4HeaderLen, CsumOffset: encap.TCPChecksumOffset}.Put(b)
	}
	segment := encap.TCP(encap.PutIPv4(b[pkt.MetaLen:], vipA, netip.AddrFrom4([4]byte{10, 10, 0, s.to}),
		encap.ProtocolTCP, encap.TCPHeaderLen+s.options+s.payload).Payload())
	binary.BigEndian.PutUint16(segment[2:], s.port)
	binary.BigEndian.PutUint32(segment[8:], s.ack)
	binary.BigEndian.PutUint16(segment[14:], s.window)
	segment[12] = byte((encap.TCPHeaderLen + s.options) / 4 << 4)
	segment.SetSeq(s.seq)
	segment.SetFlags(s.flags | encap.TCPFlagACK)
	return b
}

// recordingQueue returns a queue that does not run, and the batches that it has sent.
func recordingQueue() (*sendQueue, *[][][]byte) {
	var batches [][][]byte
	return newSendQueue(1500, func(frames [][]byte) {
		batch := make([][]byte, 0, len(frames))
		for _, f := range frames {
			batch = append(batch, bytes.Clone(f))
		}
		batches = append(batches, batch)
	}), &batches
}

func TestSendQueueBatches(t *testing.T) {
	control, data, bulk := testSegment{flags: encap.TCPFlagSYN}, testSegment{payload: 10}, testSegment{payload: maxQueuedFrame}
	for name, test := range map[string]struct {
		segments []testSegment
		want     []int // frames of each batch that is sent without the queue's goroutine
	}{
		"segments without data wait":  {[]testSegment{control, control}, nil},
		"data of a quiet stack":       {[]testSegment{data, data}, []int{1, 1}},
		"data waits behind others":    {[]testSegment{control, data}, nil},
		"bulk data follows the queue": {[]testSegment{control, data, bulk, data}, []int{2, 1, 1}},
		"a full queue":                {slices.Repeat([]testSegment{control}, maxQueuedFrames+1), []int{maxQueuedFrames, 1}},
	} {
		q, batches := recordingQueue()
		for _, s := range test.segments {
			q.send([][]byte{s.frame()})
		}
		var got []int
		for _, b := range *batches {
			got = append(got, len(b))
		}
		if !slices.Equal(got, test.want) {
			t.Errorf("%s: batches of %v frames, want %v", name, got, test.want)
		}
	}
}

func TestSendQueueJoinsFIN(t *testing.T) {
	const fin = encap.TCPFlagFIN
	data := testSegment{seq: 100, payload: 10, flags: encap.TCPFlagPSH}
	for name, test := range map[string]struct {
		first, second testSegment
		joined        bool
	}{
		"after data":         {data, testSegment{seq: 110, flags: fin}, true},
		"after an ACK":       {testSegment{seq: 110}, testSegment{seq: 110, flags: fin}, true},
		"no FIN":             {data, testSegment{seq: 110}, false},
		"with data":          {data, testSegment{seq: 110, flags: fin, payload: 1}, false},
		"after a gap":        {data, testSegment{seq: 111, flags: fin}, false},
		"other port":         {data, testSegment{seq: 110, flags: fin, port: 1}, false},
		"other address":      {data, testSegment{seq: 110, flags: fin, to: 1}, false},
		"acknowledges more":  {data, testSegment{seq: 110, flags: fin, ack: 1}, false},
		"opens the window":   {data, testSegment{seq: 110, flags: fin, window: 1}, false},
		"after a reset":      {testSegment{flags: encap.TCPFlagRST}, testSegment{flags: fin}, false},
		"complete checksums": {testSegment{complete: true}, testSegment{flags: fin, complete: true}, false},
	} {
		q, batches := recordingQueue()
		busy := testSegment{port: 9}
		for _, s := range []testSegment{busy, test.first, test.second} {
			q.link.Count(1) // as WritePackets does
			q.send([][]byte{s.frame()})
		}
		q.flush()
		want := [][]byte{busy.frame(), test.first.frame(), test.second.frame()}
		if test.joined {
			test.first.flags |= fin
			want = [][]byte{busy.frame(), test.first.frame()}
		}
		if got := slices.Concat(*batches...); !slices.EqualFunc(got, want, bytes.Equal) {
			t.Errorf("%s: sent %x, want %x", name, got, want)
		}
		if got := q.link.Stats().Out; got != uint64(len(want)) {
			t.Errorf("%s: the link counts %d packets, want %d", name, got, len(want))
		}
	}
}

func TestSendQueueRemovesACK(t *testing.T) {
	ack, answer := testSegment{ack: 5}, testSegment{ack: 5, payload: 10}
	withSACK := testSegment{ack: 5, options: plainHeaderLen - encap.TCPHeaderLen + 12}
	for name, test := range map[string]struct {
		waiting []testSegment
		removed bool // the first of them
	}{
		"before the answer":        {[]testSegment{ack}, true},
		"before other connections": {[]testSegment{ack, {ack: 5, port: 1}, {ack: 5, to: 1}}, true},
		"before two answers":       {[]testSegment{ack, answer}, true},
		"of another port":          {[]testSegment{{ack: 5, port: 1}}, false},
		"of another address":       {[]testSegment{{ack: 5, to: 1}}, false},
		"of other data":            {[]testSegment{{ack: 4}}, false},
		"with a flag":              {[]testSegment{{ack: 5, flags: encap.TCPFlagSYN}}, false},
		"with SACK blocks":         {[]testSegment{withSACK}, false},
	} {
		q, batches := recordingQueue()
		q.hold()
		var want [][]byte
		for _, s := range append(test.waiting, answer) {
			q.link.Count(1) // as WritePackets does
			q.send([][]byte{s.frame()})
			want = append(want, s.frame())
		}
		q.release()
		if test.removed {
			want = want[1:]
		}
		if got := slices.Concat(*batches...); !slices.EqualFunc(got, want, bytes.Equal) || q.link.Stats().Out != uint64(len(want)) {
			t.Errorf("%s: sent %x and counted %d, want %x", name, got, q.link.Stats().Out, want)
		}
	}
}

// TestSendQueueKeepsOrder: all segments of each connection arrive in order, whether they
// are queued or not, also while the queue's goroutine ends.
func TestSendQueueKeepsOrder(t *testing.T) {
	const connections, segments = 4, 5000
	var mu sync.Mutex
	var next [connections]uint32
	q := newSendQueue(1500, func(frames [][]byte) {
		for _, f := range frames {
			_, s, _ := parseSegment(f[pkt.MetaLen:])
			mu.Lock()
			if want := next[s.DstPort()]; s.Seq() != want {
				t.Errorf("connection %d: segment %d, want %d", s.DstPort(), s.Seq(), want)
			}
			next[s.DstPort()] = s.Seq() + 1
			mu.Unlock()
		}
	})
	done := make(chan struct{})
	var all sync.WaitGroup
	all.Go(func() { q.run(done) })
	for port := range uint16(connections) {
		all.Go(func() {
			sizes := []int{0, 10, 0, 0, 10, maxQueuedFrame, 10, 0}
			for i := range segments {
				q.send([][]byte{testSegment{port: port, seq: uint32(i), ack: uint32(i), payload: sizes[i%len(sizes)]}.frame()})
				if port == 0 && i == segments-100 {
					close(done)
				}
			}
		})
	}
	all.Wait()
	for port, n := range next {
		if n != segments {
			t.Errorf("connection %d: %d of %d segments arrived", port, n, segments)
		}
	}
}
