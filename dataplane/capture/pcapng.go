package capture

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"time"

	"github.com/ovnd/ovnd/encap"
)

// Blocks and options of pcapng (draft-ietf-opsawg-pcapng), in little endian.
const (
	blockSection   = 0x0a0d0d0a
	blockInterface = 1
	blockStats     = 5
	blockPacket    = 6

	byteOrderMagic = 0x1a2b3c4d
	// linkTypeCooked is that of Linux's captures on interfaces without MAC addresses.
	// Packets without any link header would be simpler, but tcpdump refuses a second
	// interface of that type.
	linkTypeCooked = 113
	cookedHeader   = 16 // bytes

	optionEnd       = 0
	optionComment   = 1
	optionName      = 2 // of an interface
	optionUserApp   = 4 // of a section
	optionTimeUnits = 9 // of an interface
	optionFlags     = 2 // of a packet
	optionDropped   = 5 // isb_ifdrop of statistics: what Wireshark shows as dropped

	flagInbound, flagOutbound = 1, 2

	blockOverhead = 12 // type and twice the length
	maxBlock      = 1 << 20
)

// A Writer writes a capture. Each method that writes does so with one call of Write,
// which contains only whole blocks.
type Writer struct {
	w          io.Writer
	interfaces map[string]uint32 // numbers by name
	buf        []byte
}

// A Packet is one packet of a capture.
type Packet struct {
	Interface string // where the packet was seen
	Time      time.Time
	Data      []byte // from the IP header on; its end may be missing
	Length    int    // of the whole packet in bytes
	Sent      bool   // by the interface's owner
	Comment   string
}

// NewWriter begins a capture. program is the name of the writing program.
func NewWriter(w io.Writer, program string) (*Writer, error) {
	c := &Writer{w: w, interfaces: make(map[string]uint32)}
	at := c.begin(blockSection)
	c.u32(byteOrderMagic)
	c.buf = binary.LittleEndian.AppendUint16(c.buf, 1) // version 1.0
	c.buf = binary.LittleEndian.AppendUint16(c.buf, 0)
	c.buf = binary.LittleEndian.AppendUint64(c.buf, ^uint64(0)) // length unknown
	c.option(optionUserApp, []byte(program))
	c.end(at)
	return c, c.flush()
}

// WritePacket writes a packet.
func (c *Writer) WritePacket(p Packet) error {
	number := c.number(p.Interface)
	at := c.begin(blockPacket)
	c.u32(number)
	ns := uint64(p.Time.UnixNano())
	c.u32(uint32(ns >> 32))
	c.u32(uint32(ns))
	c.u32(uint32(cookedHeader + len(p.Data)))
	c.u32(uint32(cookedHeader + p.Length))
	c.cooked(&p)
	c.padded(p.Data) // the header's length is a multiple of four
	flags := uint32(flagInbound)
	if p.Sent {
		flags = flagOutbound
	}
	c.option(optionFlags, binary.LittleEndian.AppendUint32(nil, flags))
	if p.Comment != "" {
		c.option(optionComment, []byte(p.Comment))
	}
	c.end(at)
	return c.flush()
}

// cooked appends the link header of a packet.
func (c *Writer) cooked(p *Packet) {
	const toUs, fromUs, noHardware, ipv4, ipv6 = 0, 4, 0xfffe, 0x0800, 0x86dd
	direction, protocol := uint16(toUs), uint16(ipv4)
	if p.Sent {
		direction = fromUs
	}
	if len(p.Data) > 0 && p.Data[0]>>4 == 6 {
		protocol = ipv6
	}
	c.buf = binary.BigEndian.AppendUint16(c.buf, direction)
	c.buf = binary.BigEndian.AppendUint16(c.buf, noHardware)
	c.buf = append(c.buf, make([]byte, 10)...) // no address
	c.buf = binary.BigEndian.AppendUint16(c.buf, protocol)
}

// WriteLost records how many packets were not captured because the capture was too
// slow.
func (c *Writer) WriteLost(now time.Time, packets uint64) error {
	if len(c.interfaces) == 0 {
		c.number("ovnd")
	}
	at := c.begin(blockStats)
	c.u32(0) // the first interface stands for all
	ns := uint64(now.UnixNano())
	c.u32(uint32(ns >> 32))
	c.u32(uint32(ns))
	c.option(optionDropped, binary.LittleEndian.AppendUint64(nil, packets))
	c.end(at)
	return c.flush()
}

// number returns the number of an interface, and describes it when it is new.
func (c *Writer) number(name string) uint32 {
	n, ok := c.interfaces[name]
	if ok {
		return n
	}
	n = uint32(len(c.interfaces))
	c.interfaces[name] = n
	at := c.begin(blockInterface)
	c.u32(linkTypeCooked)
	c.u32(0) // no limit on a packet's length
	c.option(optionName, []byte(name))
	c.option(optionTimeUnits, []byte{9}) // nanoseconds
	c.end(at)
	return n
}

// begin starts a block and returns where. end completes it with its length.
func (c *Writer) begin(kind uint32) int {
	at := len(c.buf)
	c.u32(kind)
	c.u32(0)
	return at
}

func (c *Writer) end(at int) {
	c.u32(optionEnd)
	length := uint32(len(c.buf) - at + 4)
	c.u32(length)
	binary.LittleEndian.PutUint32(c.buf[at+4:], length)
}

func (c *Writer) flush() error {
	_, err := c.w.Write(c.buf)
	c.buf = c.buf[:0]
	return err
}

func (c *Writer) u32(v uint32) { c.buf = binary.LittleEndian.AppendUint32(c.buf, v) }

func (c *Writer) option(code uint16, value []byte) {
	value = value[:min(len(value), 65535)]
	c.buf = binary.LittleEndian.AppendUint16(c.buf, code)
	c.buf = binary.LittleEndian.AppendUint16(c.buf, uint16(len(value)))
	c.padded(value)
}

// padded appends b and zeros up to a multiple of four bytes.
func (c *Writer) padded(b []byte) {
	c.buf = append(c.buf, b...)
	c.buf = append(c.buf, make([]byte, -len(b)&3)...)
}

// ErrFormat means that a stream is not a capture.
var ErrFormat = errors.New("capture: not a pcapng stream")

// Copy copies a capture block by block, so that the copy consists of whole blocks
// however it ends. It stops after count packets, if count is not 0. lost is the last
// number that [Writer.WriteLost] recorded.
func Copy(dst io.Writer, src io.Reader, count int) (packets int, lost uint64, err error) {
	var block []byte
	for {
		block = append(block[:0], make([]byte, 8)...)
		if _, err := io.ReadFull(src, block); err != nil {
			if errors.Is(err, io.EOF) {
				err = nil
			}
			return packets, lost, err
		}
		kind, length := binary.LittleEndian.Uint32(block), int(binary.LittleEndian.Uint32(block[4:]))
		if length < blockOverhead || length > maxBlock || length&3 != 0 {
			return packets, lost, fmt.Errorf("%w: a block of %d bytes", ErrFormat, length)
		}
		block = append(block, make([]byte, length-8)...)
		if _, err := io.ReadFull(src, block[8:]); err != nil {
			return packets, lost, err
		}
		if kind == blockStats && length >= 32 {
			lost = binary.LittleEndian.Uint64(block[24:]) // the only option
		}
		if _, err := dst.Write(block); err != nil {
			return packets, lost, err
		}
		if kind == blockPacket {
			packets++
			if packets == count {
				return packets, lost, nil
			}
		}
	}
}

// VXLAN returns an Ethernet frame after a VXLAN header.
func VXLAN(buf []byte, vni encap.VNI, frame []byte) []byte {
	buf = append(buf[:0], make([]byte, encap.VXLANHeaderLen)...)
	encap.PutVXLAN(buf, vni)
	return append(buf, frame...)
}

// Datagram returns a UDP datagram as an IP packet, for captures of sockets, which do
// not see the headers. IP checksum and lengths are correct; there is no UDP checksum.
func Datagram(buf []byte, src, dst netip.AddrPort, payload []byte, length int) []byte {
	if src.Addr().Is4() != dst.Addr().Is4() { // a socket of both families, or a node behind NAT
		src = netip.AddrPortFrom(netip.AddrFrom16(src.Addr().As16()), src.Port())
		dst = netip.AddrPortFrom(netip.AddrFrom16(dst.Addr().As16()), dst.Port())
	}
	at := encap.IPv4HeaderLen
	if src.Addr().Is6() {
		at = encap.IPv6HeaderLen
	}
	total := at + encap.UDPHeaderLen + length
	if cap(buf) < total {
		buf = make([]byte, total)
	}
	buf = buf[:total]
	if src.Addr().Is6() {
		encap.PutIPv6(buf, src.Addr(), dst.Addr(), encap.ProtocolUDP, 64, total-at)
	} else {
		encap.PutIPv4(buf, src.Addr(), dst.Addr(), encap.ProtocolUDP, total-at)
	}
	udp := buf[at:]
	binary.BigEndian.PutUint16(udp, src.Port())
	binary.BigEndian.PutUint16(udp[2:], dst.Port())
	binary.BigEndian.PutUint16(udp[4:], uint16(total-at))
	udp[6], udp[7] = 0, 0
	return buf[:at+encap.UDPHeaderLen+copy(udp[encap.UDPHeaderLen:], payload)]
}
