package e2e

import (
	"fmt"
	"math/rand/v2"
	"strings"
)

// The histories of TestStreams. traffic_streams_end_test.go explains the steps.

// A streamStep is one step of a script.
type streamStep struct {
	verb string
	n    int // bytes, requests or milliseconds
}

// A streamScript has the steps of one end of a connection.
type streamScript []streamStep

func (s streamScript) String() string {
	texts := make([]string, len(s))
	for i, step := range s {
		texts[i] = step.String()
	}
	return strings.Join(texts, ", ")
}

func (s streamStep) String() string {
	if s.n == 0 {
		return s.verb
	}
	return fmt.Sprint(s.verb, " ", s.n)
}

func (s *streamScript) add(verb string, n int) *streamScript {
	*s = append(*s, streamStep{verb, n})
	return s
}

func (s *streamScript) then(verbs ...string) *streamScript {
	for _, verb := range verbs {
		s.add(verb, 0)
	}
	return s
}

// A streamHistory has the scripts of the client and of the server.
type streamHistory struct {
	number  int
	kind    streamKind
	scripts [2]streamScript
}

// A streamKind is a kind of history, named after its ending.
type streamKind struct {
	name   string
	draw   func(*streamDraft)
	weight int  // its share of a long search; costly kinds are rare
	resets bool // an end sends a reset
	urgent bool
	// race marks more attempts at a race in gVisor. The client is always the end a, and they run only on the ways
	// on which a near client sends through gVisor to a far task.
	race bool
}

var streamKinds = []streamKind{
	{name: "close", draw: (*streamDraft).orderlyClose, weight: 4},
	{name: "half-close", draw: (*streamDraft).halfClose, weight: 4},
	{name: "simultaneous half-closes", draw: (*streamDraft).bothHalfClose, weight: 2},
	{name: "half-close behind full buffers", draw: (*streamDraft).fullHalfClose, weight: 1},
	{name: "small receive buffer", draw: (*streamDraft).smallBuffer, weight: 1},
	{name: "urgent byte", draw: (*streamDraft).urgentByte, weight: 2, urgent: true},
	{name: "close with unread data", draw: (*streamDraft).closeUnread, weight: 3, resets: true},
	{name: "data after a close", draw: (*streamDraft).sendToClosed, weight: 2, resets: true},
	{name: "reset when idle", draw: (*streamDraft).resetIdle, weight: 2, resets: true},
	{name: "reset after an answer", draw: (*streamDraft).resetAfterAnswer, weight: 4, resets: true},
	{name: "reset in one-way bulk", draw: (*streamDraft).resetInBulk, weight: 2, resets: true},
	{name: "reset in two-way bulk", draw: (*streamDraft).resetInDuplex, weight: 4, resets: true},
	{name: "reset with full buffers", draw: (*streamDraft).resetFull, weight: 1, resets: true},
	{name: "reset after a half-close", draw: (*streamDraft).resetHalfClosed, weight: 2, resets: true},
	{name: "reset after a half-close, with full buffers", draw: (*streamDraft).resetHalfClosedFull, weight: 1, resets: true},
}

// pooledKinds have a phase of their own, because their requests take seconds on a long line.
var pooledKinds = []streamKind{
	{name: "bulk after many requests", draw: (*streamDraft).pooled, weight: 1},
	{name: "upload after many requests", draw: (*streamDraft).pooled, weight: 8, race: true},
}

// streamDeck repeats each kind by its weight. Each kind comes once before any comes twice.
func streamDeck(kinds []streamKind) (deck []streamKind) {
	for round, size := 0, -1; size < len(deck); round++ {
		size = len(deck)
		for _, kind := range kinds {
			if round < kind.weight {
				deck = append(deck, kind)
			}
		}
	}
	return deck
}

// drawStreamHistory returns the history of a number. Each kind of the deck comes twice in a row, with opposite roles.
func drawStreamHistory(seed uint64, number int, phase streamPhase) streamHistory {
	h := streamHistory{number: number, kind: phase.deck[number%streamsPerPhase/2%len(phase.deck)]}
	a := number % 2
	if h.kind.race {
		a = 0
	}
	h.kind.draw(&streamDraft{rand.New(rand.NewPCG(seed, uint64(number))), &h.scripts[a], &h.scripts[1-a], phase.line.Delay == 0})
	return h
}

// A streamDraft writes the scripts of two ends. The end a is the one that closes or resets first.
type streamDraft struct {
	*rand.Rand
	a, b   *streamScript
	isNear bool // the line has no delay
}

// streamThresholds are sizes at which a proxy changes its method of copying, or a buffer or a packet is full.
var streamThresholds = []int{1 << 10, 1398, 2 << 10, 4 << 10, 8 << 10, 28 << 10, 31 << 10, 56 << 10, 65336, 64 << 10, 66 << 10, 128 << 10, 256 << 10}

func (d *streamDraft) between(least, most int) int { return least + d.IntN(most-least+1) }

func (d *streamDraft) oneIn(n int) bool { return d.IntN(n) == 0 }

func (d *streamDraft) size() int {
	switch {
	case d.oneIn(50):
		return d.between(256<<10, 2<<20)
	case d.oneIn(2):
		return streamThresholds[d.IntN(len(streamThresholds))] + d.between(-1, 1)
	}
	return d.between(1, 1<<d.between(1, 17))
}

// eitherWay returns the draft with a and b in random order.
func (d *streamDraft) eitherWay() *streamDraft {
	if d.oneIn(2) {
		return d.reversed()
	}
	return d
}

func (d *streamDraft) reversed() *streamDraft { return &streamDraft{d.Rand, d.b, d.a, d.isNear} }

func (d *streamDraft) transfer(n int) {
	d.a.add("send", n)
	d.b.add("receive", n)
}

func (d *streamDraft) duplex(n, m int) {
	d.a.add("start sending", n).add("receive", m).then("finish sending")
	d.b.add("start sending", m).add("receive", n).then("finish sending")
}

func (d *streamDraft) requests(n int) {
	d.a.add("ask", n)
	d.b.add("answer", n)
}

func (d *streamDraft) meet() {
	d.a.then("meet")
	d.b.then("meet")
}

func (d *streamDraft) maybePause(s *streamScript) {
	if d.oneIn(3) {
		s.add("pause", d.between(1, 1<<d.between(1, 8)))
	}
}

// opening draws the traffic before an ending. Both ends have finished it when the ending begins.
func (d *streamDraft) opening() {
	if d.isNear && d.oneIn(3) { // after this much, a stack's writes for a near peer bypass gVisor
		d.duplex(384<<10, 384<<10)
	}
	for range d.IntN(4) {
		switch d := d.eitherWay(); d.IntN(4) {
		case 0:
			d.duplex(d.size(), d.size())
		case 1:
			d.requests(d.between(1, 40)) // about 30 take a connection back to its stack's event loop
		default:
			d.maybePause(d.eitherWay().a)
			d.transfer(d.size())
		}
	}
	d.meet()
}

// fill lets a send until all buffers on the way to b are full. Mostly its own is small, which saves time.
func (d *streamDraft) fill() {
	if !d.oneIn(8) {
		d.a.add("set send buffer", 64<<10)
	}
	d.a.then("fill")
}

func (d *streamDraft) orderlyClose() {
	d.opening()
	d.maybePause(d.b)
	d.transfer(d.size())
	d.a.then("close")
	d.b.then("read to the end")
}

func (d *streamDraft) halfClose() {
	d.opening()
	d.transfer(d.size())
	d.lastAnswer()
}

// lastAnswer half-closes a. b answers after the FIN, and closes.
func (d *streamDraft) lastAnswer() {
	d.a.then("half-close")
	d.b.then("read to the end")
	d.maybePause(d.eitherWay().a)
	d.reversed().transfer(d.size())
	d.b.then("close")
	d.a.then("read to the end")
}

func (d *streamDraft) bothHalfClose() {
	d.opening()
	for _, s := range []*streamScript{d.a, d.b} {
		s.add("start sending and half-close", d.size()).then("read to the end", "finish sending", "close")
	}
}

func (d *streamDraft) fullHalfClose() {
	d.opening()
	d.fill()
	d.a.then("half-close", "meet")
	d.b.then("meet", "read to the end").add("send", d.between(1, 1000)).then("close")
	d.a.then("read to the end")
}

func (d *streamDraft) smallBuffer() {
	d.b.add("set receive buffer", d.between(16<<10, 64<<10))
	d.meet()
	d.maybePause(d.b)
	d.transfer(d.between(1, 300<<10))
	d.eitherWay().lastAnswer()
}

func (d *streamDraft) urgentByte() {
	d.opening()
	before, after := d.size(), d.size()
	if d.oneIn(2) { // a proxy splices only in bulk
		before += 512 << 10
	}
	d.a.add("send", before).then("send an urgent byte").add("send", after)
	d.maybePause(d.b)
	d.b.add("receive", before+after)
	d.lastAnswer()
}

// answerBeforeReset lets a send an answer, and wait for its acknowledgment. A kernel has then queued the answer for
// its reader, and delivers it before the reset.
func (d *streamDraft) answerBeforeReset() {
	n := []int{d.between(1, 1300), 12 << 10, d.between(1, 48<<10)}[d.IntN(3)]
	d.maybePause(d.b)
	d.transfer(n)
	d.a.then("await acknowledgment")
}

// closeUnread is a server that refuses a request without reading it.
func (d *streamDraft) closeUnread() {
	d.opening()
	request := d.between(1, 8<<10)
	d.b.add("send", request)
	d.a.add("await data", request)
	if d.oneIn(2) {
		d.answerBeforeReset()
	}
	d.a.then("close unread")
	d.b.then("read to the end")
}

func (d *streamDraft) sendToClosed() {
	d.opening()
	d.a.then("close")
	d.b.then("read to the end").add("send", d.between(1, 1000))
	// Only a write notices the reset that this data provokes.
	d.b.then("send slowly")
}

func (d *streamDraft) resetIdle() {
	d.opening()
	d.maybePause(d.a)
	d.a.then("reset")
	d.b.then([]string{"read to the end", "await the reset"}[d.IntN(2)])
}

func (d *streamDraft) resetAfterAnswer() {
	d.opening()
	d.reversed().transfer(d.between(1, 200))
	d.answerBeforeReset()
	d.a.then("reset")
	d.b.then("read to the end")
}

func (d *streamDraft) resetInBulk() {
	d.opening()
	if d.oneIn(2) {
		d.a.add("send", d.between(1, 1<<20)).then("reset")
		d.b.then("read to the end")
		return
	}
	d.a.add("receive", d.size()).then("reset")
	d.b.add("set send buffer", 256<<10).add("start sending", endlessStream).then("finish sending")
}

func (d *streamDraft) resetInDuplex() {
	d.meet()
	for _, s := range []*streamScript{d.a, d.b} {
		s.add("set send buffer", 128<<10).add("start sending", endlessStream)
	}
	d.a.add("receive", d.between(1, 512<<10)).then("reset")
	d.b.then("read to the end")
}

func (d *streamDraft) resetFull() {
	d.opening()
	d.fill()
	if d.oneIn(3) {
		d.reversed().fill()
	}
	d.meet()
	d.a.then("reset")
	d.b.then("await the reset")
}

// resetHalfClosed resets the end that has sent the FIN, or the end that has read it.
func (d *streamDraft) resetHalfClosed() {
	d.opening()
	half := d.eitherWay()
	half.a.then("half-close")
	half.b.then("read to the end")
	d.meet()
	d.a.then("reset")
	d.b.then("await the reset")
}

func (d *streamDraft) resetHalfClosedFull() {
	d.opening()
	if half := d.eitherWay(); d.oneIn(3) { // the FIN waits behind the data
		half.fill()
		half.a.then("half-close")
	} else {
		half.a.then("half-close")
		half.b.then("read to the end")
		half.reversed().fill()
	}
	d.meet()
	d.a.then("reset")
	d.b.then("await the reset")
}

// pooled is a connection of a pool on a long line. Each packet of its requests opens gVisor's congestion window further.
// The ACK of the last request finds the send buffer full of bulk, so gVisor enlarges it to megabytes and wakes the proxy.
// At the next ACK stacklink's sender shrinks the buffer, in about one of four connections while the proxy writes to it.
func (d *streamDraft) pooled() {
	parts, bulk := d.between(280, 320), d.between(5<<19, 3<<20)
	d.a.add("pause", d.between(1, 5000)) // the race needs a free CPU, so the bulk of all connections must not come at once
	d.a.add("upload in parts", parts).add("send", streamRequest).add("pause", d.between(1, 4)).add("send", bulk).add("receive", 1)
	d.b.add("confirm parts", parts).add("receive", streamRequest).add("send", 1).add("receive", bulk)
	d.lastAnswer()
}
