package tun

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
)

// RefusesSuperPackets reports whether the kernel refuses valid super-packets whose
// last wire packet is small. Linux 6.6.44 and some other releases of mid-2024 do
// (kernel commit e269d79c7d35, undone by 89add40066f9). The data plane then writes
// wire packets one by one, which takes more CPU time.
//
// It creates a temporary TUN device, in the calling thread's network
// namespace. The caller needs CAP_NET_ADMIN there.
func RefusesSuperPackets() (bool, error) {
	const name = "ovnd-probe"
	files, err := Create(name, 1500, 1)
	if err != nil {
		return false, err
	}
	defer closeAll(files)
	link, err := netlink.LinkByName(name)
	if err == nil {
		err = netlink.LinkSetUp(link)
	}
	if err != nil {
		return false, fmt.Errorf("TUN device %s: set up: %w", name, err)
	}
	own, err := Duplicate(files[0])
	if err != nil {
		return false, err
	}
	q, err := Adopt(own)
	if err != nil {
		return false, err
	}
	defer func() { _ = q.Close() }()
	err = q.Write(smallLastSegment())
	if errors.Is(err, unix.EINVAL) {
		return true, nil
	}
	return false, err
}

// smallLastSegment returns a TCP super-packet of two segments. Its length is 10 more
// than twice the segment size, which the affected kernels consider an error.
func smallLastSegment() []byte {
	const (
		segment = 1000
		size    = 2*segment + 10
	)
	b := make([]byte, pkt.MetaLen+size)
	pkt.Meta{
		Flags: pkt.NeedsChecksum, GSO: pkt.GSOTCPv4, HeaderLen: encap.IPv4HeaderLen + encap.TCPHeaderLen,
		GSOSize: segment, CsumStart: encap.IPv4HeaderLen, CsumOffset: encap.TCPChecksumOffset,
	}.Put(b)
	ip := b[pkt.MetaLen:]
	src, dst := netip.AddrFrom4([4]byte{192, 0, 2, 1}), netip.AddrFrom4([4]byte{192, 0, 2, 2}) // for documentation: RFC 5737
	encap.PutIPv4(ip, src, dst, encap.ProtocolTCP, size-encap.IPv4HeaderLen)
	tcp := encap.TCP(ip[encap.IPv4HeaderLen:])
	binary.BigEndian.PutUint16(tcp[2:], 9)
	tcp[12] = encap.TCPHeaderLen / 4 << 4
	tcp.SetFlags(encap.TCPFlagACK)
	return b
}
