package directory

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"strings"

	"github.com/ovnd/ovnd/encap"
)

// labelVTEPPrefix replaces [OptionVTEPPrefix] in the swarm's store for a VTEP with a port.
const labelVTEPPrefix = "ovnd.option.vtep."

// DeviceRemedy lists the usual causes for an external VXLAN device that does not answer.
const DeviceRemedy = `Compare with "ip -d link show" on the device: "id" must be the VXLAN ID, and "dstport" the port (without it Linux takes 8472). ` +
	`Each node needs an entry there: "bridge fdb append 00:00:00:00:00:00 dev DEVICE dst NODE". Firewalls must pass that UDP port both ways`

// LabelOf returns the label that holds a driver option in the swarm's store. ok is false if it is stored as an option.
func LabelOf(option, value string) (label string, ok bool) {
	if name, isVTEP := strings.CutPrefix(option, OptionVTEPPrefix); isVTEP {
		v, _ := parseVTEP(name, value) // checked at the network's creation
		return labelVTEPPrefix + name, v.Port != 0
	}
	label, ok = OptionLabels[option]
	return label, ok
}

// OptionOf reverses [LabelOf].
func OptionOf(label string) (option string, ok bool) {
	if name, isVTEP := strings.CutPrefix(label, labelVTEPPrefix); isVTEP {
		return OptionVTEPPrefix + name, true
	}
	for option, its := range OptionLabels {
		if its == label {
			return option, true
		}
	}
	return "", false
}

// parseVTEPAddr reads ADDR or ADDR:PORT.
func parseVTEPAddr(text string) (addr netip.Addr, port uint16, err error) {
	if host, number, err := net.SplitHostPort(text); err == nil {
		n, err := strconv.ParseUint(number, 10, 16)
		if err != nil || n < 1024 {
			return addr, 0, fmt.Errorf("port %q: want 1024 to 65535, because the nodes listen on it too", number)
		}
		text, port = host, uint16(n)
	}
	if group, _ := netip.ParseAddr(text); group.IsMulticast() {
		return addr, 0, errors.New(text + ` is not a host address, and ovnd joins no multicast group: name each device by its own address, ` +
			`and there run "bridge fdb append 00:00:00:00:00:00 dev DEVICE dst NODE" for each node`)
	}
	addr, err = parseUnicast(text)
	return addr, port, err
}

// AddrPort returns where the VTEP listens, in a swarm with a data port.
func (v StaticVTEP) AddrPort(dataPort uint16) netip.AddrPort {
	return netip.AddrPortFrom(v.VTEP, cmp.Or(v.Port, dataPort))
}

// Describe returns the VTEP's name, address, port and VXLAN ID, for messages.
func (v StaticVTEP) Describe(dataPort uint16, vni encap.VNI) string {
	return fmt.Sprintf("%s (%s, VXLAN ID %d)", v.Name, v.AddrPort(dataPort), vni)
}

// A DeviceHost is a host behind an external VXLAN device.
type DeviceHost struct {
	Device string // the NAME of the option ovnd.vtep.NAME
	VTEP   netip.Addr
	Addr   netip.Addr
	MAC    encap.MAC
}

// A VTEPProblem is a VTEP with which VXLAN does not work. Without Unknown and PortError, it does not answer.
type VTEPProblem struct {
	VTEP netip.Addr
	VNI  encap.VNI
	// Unknown means that its packets are dropped, because it is no peer of a network with this VNI.
	Unknown bool
	// PortError says why this node does not listen on the port of an external VTEP.
	PortError error
}
