package encap_test

import (
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"net/netip"

	"github.com/ovnd/ovnd/encap"
)

// This example builds the VXLAN frame that carries a UDP datagram from one task to another on the network with the
// VXLAN ID 42. A UDP socket would send it to port 4789 of the other node.
func Example_build() {
	from, to := netip.MustParseAddrPort("10.0.1.2:40000"), netip.MustParseAddrPort("10.0.1.3:7")
	const payload = "hello"
	udpLen := encap.UDPHeaderLen + len(payload)
	frame := make([]byte, encap.PlainOverhead+encap.IPv4HeaderLen+udpLen)

	encap.PutVXLAN(frame, 42)
	encap.PutEthernet(frame[encap.VXLANHeaderLen:], encap.EndpointMAC(to.Addr()), encap.EndpointMAC(from.Addr()), encap.EtherTypeIPv4)
	ip := encap.PutIPv4(frame[encap.PlainOverhead:], from.Addr(), to.Addr(), encap.ProtocolUDP, udpLen)

	udp := encap.UDP(ip.Payload())
	binary.BigEndian.PutUint16(udp[0:], from.Port())
	binary.BigEndian.PutUint16(udp[2:], to.Port())
	udp.SetLength(udpLen)
	copy(udp[encap.UDPHeaderLen:], payload)
	udp.SetChecksum(encap.Checksum(udp, ip.PseudoSum(encap.ProtocolUDP, udpLen)))

	fmt.Print(hex.Dump(frame))
	// Output:
	// 00000000  08 00 00 00 00 00 2a 00  02 42 0a 00 01 03 02 42  |......*..B.....B|
	// 00000010  0a 00 01 02 08 00 45 00  00 21 00 00 40 00 40 11  |......E..!..@.@.|
	// 00000020  24 c8 0a 00 01 02 0a 00  01 03 9c 40 00 07 00 0d  |$..........@....|
	// 00000030  09 b6 68 65 6c 6c 6f                              |..hello|
}

// This example decodes the frame of the first example, one header at a time. Use it on the UDP payload of a packet from
// `ovnd capture --underlay`.
func Example_decode() {
	frame, _ := hex.DecodeString("0800000000002a00" + // VXLAN
		"02420a00010302420a0001020800" + // Ethernet
		"4500002100004000401124c80a0001020a000103" + // IPv4
		"9c400007000d09b6" + "68656c6c6f") // UDP

	vni, ethernet, err := encap.ParseVXLAN(frame, encap.ReservedDrop)
	if err != nil {
		panic(err)
	}
	dstMAC, srcMAC, _, packet, err := encap.ParseEthernet(ethernet)
	if err != nil {
		panic(err)
	}
	ip, err := encap.ParseIP(packet)
	if err != nil {
		panic(err)
	}
	udp, err := encap.ParseUDP(ip.Payload())
	if err != nil {
		panic(err)
	}

	fmt.Println("VXLAN ID", vni)
	fmt.Println("Ethernet", srcMAC, ">", dstMAC)
	fmt.Println("IP", ip.Src(), ">", ip.Dst())
	fmt.Printf("UDP %d > %d, checksum ok: %v, payload %q\n", udp.SrcPort(), udp.DstPort(), ip.TransportChecksumOK(), udp.Payload())
	// Output:
	// VXLAN ID 42
	// Ethernet 02:42:0a:00:01:02 > 02:42:0a:00:01:03
	// IP 10.0.1.2 > 10.0.1.3
	// UDP 40000 > 7, checksum ok: true, payload "hello"
}
