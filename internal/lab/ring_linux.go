package lab

import (
	"errors"
	"math/bits"
	"os"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	ringLen   = 8 << 20   // bytes: 4,096 frames with an MTU of 1500
	ringBlock = 128 << 10 // bytes; the largest slot
	slotExtra = 128       // bytes of a slot for the kernel's headers and the Ethernet header
	// maxFrameAge limits how old the kernel's timestamp of a frame may be. It is of the wall clock,
	// which can jump.
	maxFrameAge = time.Second
)

// A ringPort is an AF_PACKET socket that receives into a ring in shared memory (PACKET_MMAP). Unlike
// a [Wire], it needs no system call for a frame, and net.core.rmem_max does not limit it. The kernel
// notes the time of each frame, so a reader that is late still knows when it arrived.
type ringPort struct {
	file    *os.File
	raw     syscall.RawConn
	ring    []byte
	slotLen int
	next    int       // offset of the next slot to read
	last    time.Time // arrival of the previous frame
}

// ringPort opens a port on an interface. Cleanup frees it; nothing may read it by then.
func (h *Host) ringPort(dev string, mtu int) *ringPort {
	h.tb.Helper()
	index := h.link(dev).Attrs().Index
	p := &ringPort{slotLen: 1 << bits.Len(uint(mtu+slotExtra))}
	h.tb.Cleanup(func() {
		p.close()
		_ = unix.Munmap(p.ring) // fails if open did
	})
	h.must("open AF_PACKET on "+dev, h.Do(func() error { return p.open(index) }))
	return p
}

func (p *ringPort) open(index int) error {
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return os.NewSyscallError("socket", err)
	}
	p.file = os.NewFile(uintptr(fd), "ring")
	layout := unix.TpacketReq{
		Block_size: ringBlock, Block_nr: ringLen / ringBlock,
		Frame_size: uint32(p.slotLen), Frame_nr: uint32(ringLen / p.slotLen),
	}
	err = errors.Join(
		unix.SetsockoptInt(fd, unix.SOL_PACKET, unix.PACKET_VERSION, unix.TPACKET_V2),
		unix.SetsockoptTpacketReq(fd, unix.SOL_PACKET, unix.PACKET_RX_RING, &layout),
		unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: bigEndian(unix.ETH_P_ALL), Ifindex: index}),
	)
	if err != nil {
		return err
	}
	if p.ring, err = unix.Mmap(fd, 0, ringLen, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED); err != nil {
		return os.NewSyscallError("mmap", err)
	}
	p.raw, err = p.file.SyscallConn()
	return err
}

// close makes wait and send fail. The ring stays readable.
func (p *ringPort) close() { _ = p.file.Close() }

// filled returns the header of the next slot, or nil if the kernel has put no frame there.
func (p *ringPort) filled() *unix.Tpacket2Hdr {
	header := (*unix.Tpacket2Hdr)(unsafe.Pointer(&p.ring[p.next]))
	if atomic.LoadUint32(&header.Status)&unix.TP_STATUS_USER == 0 {
		return nil
	}
	return header
}

// wait returns nil when a frame has arrived, or at the deadline unless that is zero.
func (p *ringPort) wait(deadline time.Time) error {
	if err := p.file.SetReadDeadline(deadline); err != nil {
		return err
	}
	err := p.raw.Read(func(uintptr) bool { return p.filled() != nil })
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return nil
	}
	return err
}

// receive passes the frames that have arrived to handle, which must not keep them. It reads one
// round of the ring at most.
func (p *ringPort) receive(handle func(frame []byte, arrived time.Time)) {
	for range ringLen / p.slotLen {
		header := p.filled()
		if header == nil {
			return
		}
		slot := p.ring[p.next : p.next+p.slotLen]
		from := (*unix.RawSockaddrLinklayer)(unsafe.Pointer(&slot[unix.SizeofTpacket2Hdr]))
		if from.Pkttype != unix.PACKET_OUTGOING {
			handle(slot[header.Mac:][:header.Snaplen], p.arrival(header))
		}
		atomic.StoreUint32(&header.Status, unix.TP_STATUS_KERNEL)
		p.next = (p.next + p.slotLen) % ringLen
	}
}

// arrival returns the time of a frame on the monotonic clock. It never goes back.
func (p *ringPort) arrival(header *unix.Tpacket2Hdr) time.Time {
	at := time.Now()
	if age := at.Sub(time.Unix(int64(header.Sec), int64(header.Nsec))); age > 0 && age < maxFrameAge {
		at = at.Add(-age)
	}
	if at.After(p.last) {
		p.last = at
	}
	return p.last
}

// send sends a frame through the interface.
func (p *ringPort) send(frame []byte) error {
	_, err := p.file.Write(frame)
	return err
}

// takeDrops returns the number of frames that found the ring full since the last call.
func (p *ringPort) takeDrops() (n uint64) {
	_ = p.raw.Control(func(fd uintptr) { // a closed port drops nothing
		if stats, err := unix.GetsockoptTpacketStats(int(fd), unix.SOL_PACKET, unix.PACKET_STATISTICS); err == nil {
			n = uint64(stats.Drops)
		}
	})
	return n
}
