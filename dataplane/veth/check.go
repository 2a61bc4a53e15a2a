package veth

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane/internal/ether"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/dataplane/sched"
	"github.com/ovnd/ovnd/dataplane/vip"
	"github.com/ovnd/ovnd/encap"
)

// readBatch is the number of super-packets to read before they are forwarded.
const readBatch = 8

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

// A Device is the switch's end of a device from Create. It answers no ARP.
//
// Deprecated: Pass the socket to the switch, as the only queue of a port.
type Device struct {
	socket  *os.File
	conn    syscall.RawConn
	writer  int // a duplicate outside of the runtime's poller
	mac     encap.MAC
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
//
// Deprecated: Pass the socket to the switch, as the only queue of a port.
func Adopt(socket *os.File, cfg Config) (*Device, error) {
	d := &Device{socket: socket, writer: -1, mac: cfg.MAC, dropped: cfg.Dropped}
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
		buffers[i] = make([]byte, ether.MaxFrame)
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
		if frame := ether.Strip(b[:n]); frame != nil {
			if d.alias != nil {
				d.alias.Out(frame)
			}
			frames = append(frames, frame)
		}
	}
	return frames, nil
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
	var header ether.Header
	header.Put(frame, d.mac, encap.MAC{0x02})
	for {
		_, err := unix.Writev(d.writer, [][]byte{header[:], frame[pkt.MetaLen:]})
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
