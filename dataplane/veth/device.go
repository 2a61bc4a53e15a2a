package veth

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/dataplane/sched"
	"github.com/ovnd/ovnd/dataplane/vip"
	"github.com/ovnd/ovnd/encap"
)

const (
	ethernetLen = encap.EthernetHeaderLen
	// readBatch is the number of super-packets to read before they are forwarded.
	readBatch = 8
)

// A Config describes the device of a socket.
type Config struct {
	MAC encap.MAC
	// Addr is the device's address on its network. Servers that listen on Alias, if
	// that is valid, can be reached at Addr too: see [vip.Alias].
	Addr, Alias netip.Addr
	// PID is as in [vip.Alias.FollowSockets]. It may be nil.
	PID func() int
	// Dropped is called with the number of packets for which the device had no room.
	Dropped func(packets int)
}

// A Device is the switch's end of a device from Create.
type Device struct {
	socket  *os.File
	conn    syscall.RawConn
	writer  int // a duplicate outside of the runtime's poller
	headers [2][ethernetLen]byte
	alias   *vip.Alias // nil without Config.Alias
	dropped func(packets int)
	closed  atomic.Bool
}

// ErrRemoved means that the device of a packet socket was removed.
var ErrRemoved = errors.New("the device was removed")

// Check returns an error unless f is a packet socket with offload metadata. If the socket has
// lost its device, the error is ErrRemoved.
func Check(f syscall.Conn) error {
	raw, err := f.SyscallConn()
	if err != nil {
		return err
	}
	var domain, header int
	var bound unix.Sockaddr
	cerr := raw.Control(func(fd uintptr) {
		if domain, err = unix.GetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_DOMAIN); err == nil && domain == unix.AF_PACKET {
			header, err = unix.GetsockoptInt(int(fd), unix.SOL_PACKET, unix.PACKET_VNET_HDR)
		}
		if err == nil {
			bound, err = unix.Getsockname(int(fd))
		}
	})
	if err := errors.Join(cerr, err); err != nil {
		return fmt.Errorf("descriptor is not a packet socket: %w", err)
	}
	if domain != unix.AF_PACKET || header == 0 {
		return fmt.Errorf("descriptor is a socket of family %d, not a packet socket with offload metadata", domain)
	}
	if link, ok := bound.(*unix.SockaddrLinklayer); ok && link.Ifindex < 0 {
		return ErrRemoved
	}
	return nil
}

// Adopt takes over a socket, even if it fails.
func Adopt(socket *os.File, cfg Config) (*Device, error) {
	d := &Device{socket: socket, writer: -1, dropped: cfg.Dropped}
	err := Check(socket)
	if err == nil {
		d.conn, err = socket.SyscallConn()
	}
	if err == nil {
		d.writer, err = sched.Dup(socket)
	}
	if err != nil {
		return nil, errors.Join(err, socket.Close())
	}
	for i, ethertype := range []uint16{encap.EtherTypeIPv4, encap.EtherTypeIPv6} {
		encap.PutEthernet(d.headers[i][:], cfg.MAC, encap.MAC{0x02}, ethertype)
	}
	if cfg.Alias.IsValid() {
		d.alias = vip.NewAlias(cfg.Addr, cfg.Alias)
		d.alias.FollowSockets(cfg.PID)
	}
	return d, nil
}

// Close ends Run. No call of Deliver may be in progress.
func (d *Device) Close() error {
	d.closed.Store(true)
	return errors.Join(d.socket.Close(), unix.Close(d.writer))
}

// Run forwards the container's packets until Close or the end of the device. forward
// gets super-packets, each after its metadata, and may change them until it returns.
func (d *Device) Run(forward func(frames [][]byte)) error {
	buffers := make([][]byte, readBatch)
	for i := range buffers {
		buffers[i] = make([]byte, ethernetLen+pkt.MaxSuper)
	}
	frames := make([][]byte, 0, readBatch)
	for {
		var failure error
		err := d.conn.Read(func(fd uintptr) bool {
			frames, failure = d.readBatch(int(fd), buffers, frames[:0])
			return len(frames) > 0 || !errors.Is(failure, unix.EAGAIN)
		})
		if len(frames) > 0 {
			forward(frames)
		}
		switch {
		case d.closed.Load():
			return nil
		case err != nil:
			return err
		case failure != nil && !errors.Is(failure, unix.EAGAIN):
			return fmt.Errorf("read a device: %w", failure)
		}
	}
}

// readBatch reads until the socket is empty or the buffers are full.
func (d *Device) readBatch(fd int, buffers, frames [][]byte) ([][]byte, error) {
	for _, b := range buffers {
		n, err := unix.Read(fd, b)
		if errors.Is(err, unix.EINTR) {
			continue
		}
		if err != nil {
			return frames, err
		}
		if frame := strip(b[:n]); frame != nil {
			if d.alias != nil {
				d.alias.Out(frame)
			}
			frames = append(frames, frame)
		}
	}
	return frames, nil
}

// strip removes the Ethernet header between metadata and packet, in place. It returns
// nil if there is no IP packet.
func strip(b []byte) []byte {
	if len(b) <= pkt.MetaLen+ethernetLen {
		return nil
	}
	ethertype := binary.BigEndian.Uint16(b[pkt.MetaLen+ethernetLen-2:])
	if ethertype != encap.EtherTypeIPv4 && ethertype != encap.EtherTypeIPv6 {
		return nil
	}
	m := pkt.ParseMeta(b)
	shift(&m, -ethernetLen)
	frame := b[ethernetLen:]
	m.Put(frame)
	return frame
}

// shift moves the offsets of metadata by n bytes.
func shift(m *pkt.Meta, n int) {
	if m.Flags&pkt.NeedsChecksum != 0 {
		m.CsumStart = uint16(int(m.CsumStart) + n)
	}
	if m.HeaderLen != 0 {
		m.HeaderLen = uint16(int(m.HeaderLen) + n)
	}
}

// Deliver sends the container one super-packet, after its metadata. packets is the
// number of wire packets that it stands for. Deliver may change frame.
func (d *Device) Deliver(frame []byte, packets int) {
	if d.alias != nil {
		d.alias.In(frame)
	}
	err := d.write(frame)
	if errors.Is(err, unix.EINVAL) { // kernels before 6.2 do not accept UDP super-packets
		err = d.writeSplit(frame)
	}
	if err != nil {
		d.dropped(packets)
	}
}

func (d *Device) write(frame []byte) error {
	m := pkt.ParseMeta(frame)
	shift(&m, ethernetLen)
	var meta [pkt.MetaLen]byte
	m.Put(meta[:])
	packet := frame[pkt.MetaLen:]
	header := &d.headers[0]
	if packet[0]>>4 == 6 {
		header = &d.headers[1]
	}
	for {
		_, err := unix.Writev(d.writer, [][]byte{meta[:], header[:], packet})
		if !errors.Is(err, unix.EINTR) {
			return err
		}
	}
}

// writeSplit writes the wire packets of a super-packet one by one.
func (d *Device) writeSplit(frame []byte) error {
	ip, err := encap.ParseIP(frame[pkt.MetaLen:])
	if err != nil {
		return err
	}
	plan, err := pkt.NewPlan(pkt.ParseMeta(frame), ip)
	if err != nil || plan.Count() == 1 {
		return errors.Join(err, unix.EINVAL)
	}
	one := make([]byte, pkt.MetaLen+plan.Len())
	for i := range plan.Count() {
		n := plan.Put(one, make([]byte, pkt.MetaLen), 0, i, i+1) // metadata of a complete packet: zeros
		if err := d.write(one[:n]); err != nil {
			return err
		}
	}
	return nil
}
