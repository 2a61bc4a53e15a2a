package traffic

import (
	"context"
	"errors"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// pacing is how often a source at a fixed rate wakes up to send. It is iperf3's
	// default, so that bursts have the same size.
	pacing = time.Millisecond
	// maxBurst limits the datagrams that a late source sends before it reads the
	// clock again.
	maxBurst = 256
)

// A udpSender sends the datagrams of all flows from one thread, so that their total
// rate is exact.
type udpSender struct {
	source *Source
	files  []*os.File // by flow
	batch  *batch
	seq    []uint64 // sequence number of the next datagram, by flow
	turn   int      // index of the flow that sends the next batch
}

func (s *Source) runUDP(ctx context.Context) error {
	u, err := s.openUDP()
	if err != nil {
		return err
	}
	defer u.close()
	return u.run(ctx, s.spec.UDPRate, 0)
}

func (u *udpSender) close() {
	for _, f := range u.files {
		f.Close()
	}
}

// send sends n datagrams of the next flow. Datagrams that the kernel refuses count
// as sent, and so as lost.
func (u *udpSender) send(n int) error {
	flow := u.turn
	u.turn = (u.turn + 1) % len(u.files)
	for i := range n {
		b := u.batch.bufs[i]
		if mix := u.source.spec.UDPMix; mix != nil {
			b = b[:(*mix)[u.seq[flow]%uint64(len(*mix))]]
			u.batch.vecs[i].SetLen(len(b))
		}
		putDatagramHeader(b, uint32(os.Getpid()), uint32(flow), u.seq[flow])
		if u.source.spec.Verify {
			rest := b[datagramHeaderLen:]
			copy(rest, Pattern(datagramOffset(uint32(flow), u.seq[flow]), len(rest)))
		}
		u.seq[flow]++
	}
	sent, err := u.batch.send(int(u.files[flow].Fd()), n)
	if err != nil && !errors.Is(err, unix.ENOBUFS) && !errors.Is(err, unix.ECONNREFUSED) && !errors.Is(err, unix.EINTR) {
		return err
	}
	var bytes uint64
	for _, m := range u.batch.msgs[:sent] {
		bytes += uint64(m.length)
	}
	u.source.bytes.Add(bytes)
	u.source.packets.Add(uint64(n))
	return nil
}
