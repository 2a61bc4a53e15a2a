package listeners

import (
	"bytes"
	"encoding/binary"
	"net/netip"
	"slices"
	"testing"
)

var (
	tableServer = netip.MustParseAddrPort("127.0.0.1:1080")
	tableClient = netip.MustParseAddrPort("127.0.0.1:50000")
)

func TestOwnedBy(t *testing.T) {
	const me, other = 1, 2
	anywhere := netip.AddrPortFrom(netip.IPv6Unspecified(), tableClient.Port())
	for _, tc := range []struct {
		what      string
		udp, want bool
		table     []TableEntry
	}{
		{"own client", false, true, []TableEntry{{tableServer, tableClient, other}, {tableClient, tableServer, me}}},
		{"another's client", false, false, []TableEntry{{tableServer, tableClient, me}, {tableClient, tableServer, other}}},
		{"own connection from that port to another", false, false, []TableEntry{{tableClient, tableClient, me}}},
		{"not listed", false, false, nil},
		{"own socket on all addresses", true, true, []TableEntry{{Local: anywhere, Owner: me}}},
		{"a shared port", true, false, []TableEntry{{Local: anywhere, Owner: me}, {Local: tableClient, Owner: other}}},
	} {
		if got := OwnedBy(tc.table, tc.udp, tableServer, tableClient, func(owner uint32) bool { return owner == me }); got != tc.want {
			t.Errorf("%s: %t, want %t", tc.what, got, tc.want)
		}
	}
}

// packed returns the fields of a C structure without padding.
func packed(fields ...any) (b []byte) {
	for _, f := range fields {
		b, _ = binary.Append(b, binary.LittleEndian, f) // all have a fixed size
	}
	return b
}

func wirePort(a netip.AddrPort) []byte { return binary.BigEndian.AppendUint16(nil, a.Port()) }

// pcbList returns a list as XNU's headers declare it. It is not a recording: nobody ran this on macOS.
func pcbList() []byte {
	in4in6 := func(a netip.AddrPort) []byte { return append(make([]byte, 12), a.Addr().AsSlice()...) }
	header := packed(uint32(24), uint32(xnuKindPCB), uint64(0), uint64(0)) // 16 sockets
	pcb := packed(uint32(104), uint32(0x10), uint64(0), wirePort(tableServer), wirePort(tableClient), uint64(0), uint64(0),
		int32(0), uint32(0), [4]byte{1}, in4in6(tableServer), in4in6(tableClient), [24]byte{})
	socket := packed(uint32(76), uint32(0x01), uint64(0), [2]int16{}, uint32(0), [2]int16{}, uint64(0), [2]int32{},
		[6]int16{}, int32(0), uint32(0), uint32(501), [2]int32{77, 77}, [4]byte{})
	return slices.Concat(header, pcb, socket, packed(uint32(32), uint32(0x02), [24]byte{}), header)
}

func TestParseSocketTables(t *testing.T) {
	if got, want := parsePCBList(pcbList()), []TableEntry{{tableClient, tableServer, 501}}; !slices.Equal(got, want) {
		t.Errorf("macOS: %v, want %v", got, want)
	}
	// MIB_TCP6ROW_OWNER_PID. The tests under Wine read real lists for IPv4.
	local, remote := netip.MustParseAddrPort("[::1]:50000"), netip.MustParseAddrPort("[::1]:1080")
	row := packed(local.Addr().As16(), uint32(0), wirePort(local), uint16(0), remote.Addr().As16(), uint32(0), wirePort(remote), uint16(0), uint32(5), uint32(77))
	list := slices.Concat(packed(uint32(1)), row, bytes.Repeat([]byte{9}, 200))
	if got, want := mibRowOf(false, true).parse(list), []TableEntry{{local, remote, 77}}; !slices.Equal(got, want) {
		t.Errorf("Windows: %v, want %v", got, want)
	}
}

func FuzzSocketTables(f *testing.F) {
	f.Add(pcbList(), false, false)
	f.Fuzz(func(_ *testing.T, b []byte, udp, ipv6 bool) {
		parsePCBList(b)
		mibRowOf(udp, ipv6).parse(b)
	})
}
