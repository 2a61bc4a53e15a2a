package bench

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"os"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/bench/traffic"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/dataplane/sched"
	"github.com/ovnd/ovnd/dataplane/tun"
	"github.com/ovnd/ovnd/dataplane/udp"
	"github.com/ovnd/ovnd/dataplane/uring"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/proc/busypoll"
)

/* The pass-through baseline makes the system calls of ovnd's data plane and nothing else,
so it shows the limit of forwarding between a TUN device and a UDP socket.

It sends a super-packet as the device wrote it, and the kernel cuts it into datagrams:

	| metadata 10 | IPv4 super-packet | trailer 8 |

It writes no headers, sums up nothing, copies nothing in user space and manages no
queue. The trailer repeats a part of the IP header, which reveals lost datagrams. */

// The values of the data plane's worker.
const (
	passSourcePorts = 4
	passBuffer      = 1 << 20   // bytes, of each socket
	passTurnBytes   = 256 << 10 // for one direction, before the other continues
	passTurnReads   = 64        // super-packets in a turn
	passBatch       = 4         // super-packets for one system call
)

const (
	// passTrailerAt and passTrailerLen locate the bytes of a frame that the trailer
	// repeats: from the IPv4 identification to the header checksum.
	passTrailerAt  = pkt.MetaLen + 4
	passTrailerLen = 8
	// passStride is the room for one frame. It is not a power of two, which would put
	// all headers into the same cache sets.
	passStride = pkt.MaxSuper + 246
	// passWait is the longest wait for packets in milliseconds. It delays the end.
	passWait = 100
	// passBulk is the size in bytes of a turn that counts as bulk data.
	passBulk = 16 << 10
)

// A passThroughSpec configures one end of the baseline, which inherits a TUN queue.
type passThroughSpec struct {
	Local netip.AddrPort `json:"local"`
	Peer  netip.AddrPort `json:"peer"`
	MTU   int            `json:"mtu"` // inner MTU in bytes
}

// A passThroughRole forwards in both directions with one goroutine.
type passThroughRole struct {
	spec     passThroughSpec
	queue    *tun.Queue
	ring     *uring.Ring
	peer     *udp.Addr
	sender   *udp.Sender
	receiver *udp.Receiver

	memory [passBatch * passStride]byte // of frames
	frames [][]byte                     // of the last read
	joiner frameJoiner
	pieces []unix.Iovec // frames to write
}

func (*passThroughRole) counters() traffic.Counters { return traffic.Counters{} }

func (r *passThroughRole) run(ctx context.Context, ready func()) (err error) {
	if r.queue, err = tun.Adopt(os.NewFile(firstFile, "tun")); err != nil {
		return err
	}
	defer func() { _ = r.queue.Close() }()
	if r.ring, err = uring.New(); err != nil {
		return fmt.Errorf("this baseline needs io_uring: %w", err)
	}
	defer r.ring.Close()
	under, err := udp.Listen(udp.Config{
		Local: r.spec.Local, SourcePorts: passSourcePorts, RecvBuffer: passBuffer, SendBuffer: passBuffer,
	})
	if err != nil {
		return err
	}
	defer under.Close()
	r.peer, r.sender, r.receiver = udp.NewAddr(r.spec.Peer), under.NewSender(), under.Receivers()[0]
	ready()
	return r.forward(ctx)
}

// forward gives turns to the device and the socket until ctx ends.
func (r *passThroughRole) forward(ctx context.Context) error {
	epoll, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return fmt.Errorf("epoll: %w", err)
	}
	defer func() { _ = unix.Close(epoll) }()
	for _, fd := range []int{r.queue.FD(), r.receiver.FD()} {
		if err := unix.EpollCtl(epoll, unix.EPOLL_CTL_ADD, fd, &unix.EpollEvent{Events: unix.EPOLLIN, Fd: int32(fd)}); err != nil {
			return fmt.Errorf("epoll: %w", err)
		}
	}
	defer sched.Reserve(1)()
	var events [2]unix.EpollEvent
	var poller busypoll.Poller
	for pace := (sched.Pace{}); ctx.Err() == nil; pace.Pass() {
		n, err := poller.Wait(epoll, events[:], passWait)
		if err != nil && !errors.Is(err, unix.EINTR) {
			return fmt.Errorf("epoll: %w", err)
		}
		for _, ev := range events[:max(n, 0)] {
			turn := r.inbound
			if int(ev.Fd) == r.queue.FD() {
				turn = r.outbound
			}
			if turn() > passBulk {
				poller.Reset()
				poller.Bulk()
			}
		}
	}
	return nil
}

// outbound is the device's turn. Like the data plane it reads one frame first, and
// several at a time if more follow. It returns their size in bytes.
func (r *passThroughRole) outbound() (size int) {
	for reads, batch := 0, 1; reads < passTurnReads && size < passTurnBytes; batch = passBatch {
		r.read(batch)
		size += r.send()
		reads += batch
		if len(r.frames) < batch {
			break
		}
	}
	return size
}

// read reads at most n frames.
func (r *passThroughRole) read(n int) {
	slot := func(i int) []byte { return r.memory[i*passStride:][:pkt.MaxSuper] }
	r.frames = r.frames[:0]
	if n == 1 {
		if size, err := r.queue.Read(slot(0)); err == nil {
			r.frames = append(r.frames, slot(0)[:size])
		}
		return
	}
	for i := range n {
		r.ring.PrepRead(r.queue.FD(), slot(i))
	}
	for i, size := range r.ring.Submit() {
		if size.Err() == nil {
			r.frames = append(r.frames, slot(i)[:size])
		}
	}
}

// send sends the frames with one system call, and returns their size in bytes. What the
// kernel refuses is lost, as on a link.
func (r *passThroughRole) send() (size int) {
	datagram := r.spec.MTU + encap.PlainOverhead // as large as those of VXLAN
	for i, frame := range r.frames {
		ip, err := encap.ParseIP(frame[pkt.MetaLen:])
		if err != nil || ip.Is6() {
			continue // the device's router solicitations
		}
		port := int(ip.FlowHash()>>8) % passSourcePorts
		frame = append(frame, frame[passTrailerAt:][:passTrailerLen]...) // in place
		size += len(frame)
		if len(r.frames) == 1 {
			_, _ = r.sender.Send(r.peer, port, frame, datagram, 0)
		} else {
			r.ring.PrepSendmsg(r.sender.Message(i, r.peer, port, frame, datagram, 0))
		}
	}
	r.ring.Submit()
	return size
}

// inbound is the socket's turn. It returns the received bytes.
func (r *passThroughRole) inbound() (size int) {
	for more := true; more && size < passTurnBytes; {
		var n int
		n, more, _ = r.receiver.Receive()
		for i := range n {
			m := r.receiver.Message(i)
			size += len(m.Data)
			r.joiner.add(m.Port, m.Data, r.write)
		}
		r.flush()
	}
	return size
}

// write queues a frame for the device.
func (r *passThroughRole) write(frame []byte) {
	if len(r.pieces) == uring.Entries {
		r.flush()
	}
	r.pieces = append(r.pieces, pkt.Piece(frame))
}

// flush writes the queued frames with one system call. What the device refuses is lost.
func (r *passThroughRole) flush() {
	if len(r.pieces) == 1 {
		_ = r.queue.Writev(r.pieces)
	} else {
		for i := range r.pieces {
			r.ring.PrepWritev(r.queue.FD(), r.pieces[i:i+1])
		}
		r.ring.Submit()
	}
	r.pieces = r.pieces[:0]
}

// A frameJoiner finds the frames in runs of datagrams. Nearly every run is one frame or
// several small ones, but GRO may also cut a frame in two.
type frameJoiner struct {
	begun map[uint16][]byte // the start of an incomplete frame, by source port
}

// add calls found for each frame that run completes. It drops frames with lost datagrams.
func (j *frameJoiner) add(port uint16, run []byte, found func(frame []byte)) {
	const lengthAt = pkt.MetaLen + 2 // IPv4 total length
	if begun, ok := j.begun[port]; ok {
		run = append(begun, run...)
		delete(j.begun, port)
	}
	for len(run) >= pkt.MetaLen+encap.IPv4HeaderLen && run[pkt.MetaLen]>>4 == 4 {
		end := pkt.MetaLen + int(binary.BigEndian.Uint16(run[lengthAt:]))
		if len(run) < end+passTrailerLen {
			if j.begun == nil {
				j.begun = make(map[uint16][]byte)
			}
			j.begun[port] = bytes.Clone(run)
			return
		}
		if !bytes.Equal(run[end:][:passTrailerLen], run[passTrailerAt:][:passTrailerLen]) {
			return
		}
		found(run[:end])
		run = run[end+passTrailerLen:]
	}
}

// buildPassThrough connects the hosts with the pass-through baseline.
func (p *plane) buildPassThrough() error {
	p.link()
	p.mtu = encap.InnerMTU(p.setup.mtu, p.setup.ipv6)
	under := p.setup.under()
	for i, e := range p.ends {
		queues, err := p.taps(1, []*lab.Host{e.host}, inner[i:i+1])
		if err != nil {
			return err
		}
		c, err := p.startChild(e.host, childSpec{PassThrough: &passThroughSpec{
			Local: netip.AddrPortFrom(under[i], encap.VXLANPort), Peer: netip.AddrPortFrom(under[1-i], encap.VXLANPort), MTU: p.mtu,
		}}, queues[0]...)
		queues[0][0].Close()
		if err != nil {
			return err
		}
		p.tool(e, c)
	}
	p.reachInside()
	return nil
}
