package gso

import (
	"encoding/binary"
	"net/netip"
	"unsafe"

	"golang.org/x/sys/unix"
)

// An Addr is an address in the form that system calls need, without a zone. A socket for both
// families takes IPv4 as it is.
type Addr struct {
	raw unix.RawSockaddrInet6 // holds a RawSockaddrInet4 for IPv4
	// source is the local address to send from. The zero value leaves the choice to the system.
	source Source
}

// From returns the address with a source, which has to be of the same family.
func (a Addr) From(source Source) Addr {
	a.source = source
	return a
}

// AddrOf converts an address.
func AddrOf(ap netip.AddrPort) (a Addr) {
	binary.BigEndian.PutUint16(a.port(), ap.Port())
	if ap.Addr().Is4() {
		a.raw.Family, a.inet4().Addr = unix.AF_INET, ap.Addr().As4()
	} else {
		a.raw.Family, a.raw.Addr = unix.AF_INET6, ap.Addr().As16()
	}
	return a
}

func (a *Addr) is4() bool { return a.raw.Family == unix.AF_INET }

func (a *Addr) inet4() *unix.RawSockaddrInet4 {
	return (*unix.RawSockaddrInet4)(unsafe.Pointer(&a.raw))
}

// port has the same offset in both families.
func (a *Addr) port() []byte { return (*[2]byte)(unsafe.Pointer(&a.raw.Port))[:] }

// name returns the values for a message header.
func (a *Addr) name() (*byte, uint32) {
	return (*byte)(unsafe.Pointer(&a.raw)), unix.SizeofSockaddrInet6
}

// get returns the address, with IPv4 unmapped, and the port.
func (a *Addr) get() (netip.Addr, uint16) {
	port := binary.BigEndian.Uint16(a.port())
	if a.is4() {
		return netip.AddrFrom4(a.inet4().Addr), port
	}
	return netip.AddrFrom16(a.raw.Addr).Unmap(), port
}
