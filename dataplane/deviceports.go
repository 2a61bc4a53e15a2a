package dataplane

import (
	"errors"
	"net"
	"net/netip"
	"sync"

	"github.com/ovnd/ovnd/encap"
)

// devicePorts are the sockets for external VTEPs with a port of their own. A Linux device sends to the port on which
// it listens, so the node has to listen there too. Their datagrams take the queue of those from relays.
type devicePorts struct {
	readers sync.WaitGroup

	mu      sync.Mutex
	sockets map[uint16]devicePort
}

// A devicePort has a socket, or the error of the last attempt to open it.
type devicePort struct {
	conn *net.UDPConn
	err  error
}

// update opens the ports that the switch's networks need, and closes the others.
func (d *devicePorts) update(s *Switch) {
	wanted := make(map[uint16]bool)
	for at := range s.table.Load().devices {
		if at.Port() != s.local.Port() && !encap.IsNodeAddr(s.vtep) {
			wanted[at.Port()] = true
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.keepLocked(wanted)
	for port := range wanted {
		if d.sockets[port].conn == nil {
			d.openLocked(s, port)
		}
	}
}

func (d *devicePorts) openLocked(s *Switch, port uint16) {
	s.under.ReleasePort(port) // it may be a source port
	conn, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(s.local.Addr(), port)))
	if d.sockets == nil {
		d.sockets = make(map[uint16]devicePort)
	}
	d.sockets[port] = devicePort{conn, err}
	if err == nil {
		_ = conn.SetReadBuffer(s.cfg.RecvBuffer) // the kernel's default works too
		d.readers.Go(func() { s.readDevicePort(conn, port) })
	}
}

func (d *devicePorts) keepLocked(wanted map[uint16]bool) {
	for port, socket := range d.sockets {
		if wanted[port] {
			continue
		}
		delete(d.sockets, port)
		if socket.conn != nil {
			_ = socket.conn.Close()
		}
	}
}

// close closes all ports, and waits for their goroutines.
func (d *devicePorts) close() {
	d.mu.Lock()
	d.keepLocked(nil)
	d.mu.Unlock()
	d.readers.Wait()
}

// errorOf returns why a port that a device needs is not open, or nil.
func (d *devicePorts) errorOf(port uint16) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.sockets[port].err
}

// readDevicePort passes on the VXLAN of the devices that have a port, until its socket is closed.
func (s *Switch) readDevicePort(conn *net.UDPConn, port uint16) {
	b, l := make([]byte, 1<<16), &s.strays[s.relays.shard]
	for {
		n, from, err := conn.ReadFromUDPAddrPort(b)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			continue
		}
		addr, why := from.Addr().Unmap(), DropUnknownVTEP
		switch vni, _, err := parsePlain(b[:n]); {
		case err != nil && !errors.Is(err, encap.ErrReserved):
			why = DropBadVXLAN
		case s.IsDevicePort(netip.AddrPortFrom(addr, port)):
			s.ReceiveRelayed(addr, b[:n])
			continue
		default:
			s.strangers.note(addr, vni)
		}
		l.wireIn.add(1, n)
		l.drop(why, 1)
	}
}

// IsDevicePort reports whether a network names an external VTEP with this address and port.
func (s *Switch) IsDevicePort(at netip.AddrPort) bool { return s.table.Load().devices[at] }
