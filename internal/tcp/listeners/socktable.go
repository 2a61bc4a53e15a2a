package listeners

import (
	"encoding/binary"
	"net/netip"
)

// This file lists the sockets of macOS and Windows, which return all of the machine's sockets in one table. The parsers of
// these tables build on every system, so that tests on Linux cover them.

// A TableEntry is one entry of a list.
type TableEntry struct {
	Local, Remote netip.AddrPort
	Owner         uint32 // macOS: a user ID; Windows: a process ID
}

// OwnedBy reports whether the peer of a connection has an owner that own accepts. The peer is a socket at remote that is connected to
// local, or for UDP may send there. The table must have such a socket, and own must accept the owners of all of them.
func OwnedBy(table []TableEntry, udp bool, local, remote netip.AddrPort, own func(owner uint32) bool) bool {
	found := false
	for _, s := range table {
		matches := s.Local == remote && s.Remote == local
		if udp {
			at := s.Local.Addr()
			covers := at.IsUnspecified() || at == remote.Addr()
			matches = s.Local.Port() == remote.Port() && covers
		}
		if matches && !own(s.Owner) {
			return false
		}
		found = found || matches
	}
	return found
}

func tableAddr(addr, port []byte) netip.AddrPort {
	a, _ := netip.AddrFromSlice(addr) // 4 or 16 bytes
	return netip.AddrPortFrom(a.Unmap(), binary.BigEndian.Uint16(port))
}

// Records of XNU's sysctls net.inet.{tcp,udp}.pcblist_n: xinpcb_n of netinet/in_pcb.h and xsocket_n of
// sys/socketvar.h, both packed to four bytes.
const (
	xnuKindSocket = 0x01
	xnuKindPCB    = 0x10

	xnuPCBRemotePort = 16
	xnuPCBLocalPort  = 18
	xnuPCBFlags      = 44
	xnuPCBRemote     = 48
	xnuPCBLocal      = 64
	xnuPCBLen        = 80
	xnuFlagIPv4      = 0x1 // the last four bytes of each address count

	xnuSocketUID = 64
	xnuSocketLen = 68
)

// parsePCBList parses macOS's list. After a header, each socket has several records that begin with
// their length and kind, are padded to eight bytes, and have the xinpcb_n first.
func parsePCBList(b []byte) (table []TableEntry) {
	const head = 8
	var pcb []byte
	for first := true; len(b) >= head; first = false {
		size, kind := uint64(binary.LittleEndian.Uint32(b)), binary.LittleEndian.Uint32(b[4:])
		if size < head || size > uint64(len(b)) {
			break
		}
		switch {
		case first:
		case kind == xnuKindPCB:
			pcb = b[:size]
		case kind == xnuKindSocket && size >= xnuSocketLen && len(pcb) >= xnuPCBLen:
			skip := 0
			if pcb[xnuPCBFlags]&xnuFlagIPv4 != 0 {
				skip = 12
			}
			table = append(table, TableEntry{
				Local:  tableAddr(pcb[xnuPCBLocal+skip:xnuPCBLocal+16], pcb[xnuPCBLocalPort:]),
				Remote: tableAddr(pcb[xnuPCBRemote+skip:xnuPCBRemote+16], pcb[xnuPCBRemotePort:]),
				Owner:  binary.LittleEndian.Uint32(b[xnuSocketUID:]),
			})
			pcb = nil
		}
		b = b[min((size+7)&^7, uint64(len(b))):]
	}
	return table
}

// A mibRow is the layout of a row in Windows' lists: its size, the size of an address, and offsets. The
// process ID comes last. UDP rows have no remote address.
type mibRow struct{ size, addrLen, local, localPort, remote, remotePort int }

// mibRowOf returns the layout of MIB_{TCP,TCP6,UDP,UDP6}ROW_OWNER_PID.
func mibRowOf(udp, ipv6 bool) mibRow {
	switch {
	case udp && ipv6:
		return mibRow{size: 28, addrLen: 16, localPort: 20}
	case udp:
		return mibRow{size: 12, addrLen: 4, localPort: 4}
	case ipv6:
		return mibRow{size: 56, addrLen: 16, localPort: 20, remote: 24, remotePort: 44}
	}
	return mibRow{size: 24, addrLen: 4, local: 4, localPort: 8, remote: 12, remotePort: 16}
}

// parse parses a list: the number of rows, and the rows.
func (r mibRow) parse(b []byte) (table []TableEntry) {
	if len(b) < 4 {
		return nil
	}
	count := binary.LittleEndian.Uint32(b)
	for b = b[4:]; count > 0 && len(b) >= r.size; b = b[r.size:] {
		s := TableEntry{
			Local: tableAddr(b[r.local:r.local+r.addrLen], b[r.localPort:]),
			Owner: binary.LittleEndian.Uint32(b[r.size-4:]),
		}
		if r.remote != 0 {
			s.Remote = tableAddr(b[r.remote:r.remote+r.addrLen], b[r.remotePort:])
		}
		table = append(table, s)
		count--
	}
	return table
}
