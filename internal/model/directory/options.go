package directory

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/ovnd/ovnd/encap"
)

// Keys of a network's driver options. The first three are Docker's.
const (
	OptionMTU          = "com.docker.network.driver.mtu"                  // bytes, of the inner IP packet
	OptionVNIs         = "com.docker.network.driver.overlay.vxlanid_list" // decimal, separated by commas, one for each subnet
	OptionEncrypted    = "encrypted"
	OptionReserved     = "ovnd.vxlan.reserved" // drop or ignore
	OptionMulticast    = "ovnd.multicast"      // true or false
	OptionDefaultRoute = "ovnd.default-route"  // true or false
	// OptionVTEPPrefix is the start of the key for a VTEP outside the cluster. The rest
	// of the key is the VTEP's name, and the value is ADDR,learn or
	// ADDR,ip=ADDR,mac=MAC. The first ADDR may have a port.
	OptionVTEPPrefix = "ovnd.vtep."
)

// LabelMulticast holds the value of [OptionMulticast] in the swarm's store. A node refuses a network
// with a driver option that it does not know, but ignores such a label.
const LabelMulticast = "ovnd.option.multicast"

// OptionLabels has the label of each option that is stored like [OptionMulticast].
var OptionLabels = map[string]string{OptionMulticast: LabelMulticast, OptionDefaultRoute: "ovnd.option.default-route"}

const (
	maxOptions  = 1024 // per network; bounds input from outside
	maxVTEPName = 63   // bytes
)

// Options are the driver options of a network, parsed and checked.
type Options struct {
	MTU          int         // bytes, of the inner IP packet; 0: the default for the underlay
	VNIs         []encap.VNI // one for each subnet; empty: the allocator chooses
	Reserved     encap.Reserved
	StaticVTEPs  []StaticVTEP // sorted by name
	Encrypted    bool         // encrypted between nodes
	Cipher       Cipher       // for an encrypted network
	Multicast    bool         // multicast and broadcast are forwarded
	DefaultRoute bool         // the network's gateway leads to the outside
}

// ParseOptions parses the driver options of a network. It refuses unknown keys, because
// the network would silently lack what the user wanted. For the same reason it refuses
// values of [OptionEncrypted] that Docker accepts: Docker encrypts a network with
// "encrypted=false". The error names the key and the valid ones.
func ParseOptions(driverOpts map[string]string) (Options, error) {
	var o Options
	if len(driverOpts) > maxOptions {
		return o, fmt.Errorf("%d driver options: a network can have at most %d", len(driverOpts), maxOptions)
	}
	// In order, so that of several mistakes always the same is reported.
	for _, key := range slices.Sorted(maps.Keys(driverOpts)) {
		if err := o.set(key, driverOpts[key]); err != nil {
			return Options{}, err
		}
	}
	if err := o.checkEncrypted(driverOpts); err != nil {
		return Options{}, err
	}
	return o, o.checkVTEPs()
}

func (o *Options) set(key, value string) (err error) {
	name, isVTEP := strings.CutPrefix(key, OptionVTEPPrefix)
	switch {
	case key == OptionMTU:
		o.MTU, err = parseMTU(value)
	case key == OptionVNIs:
		o.VNIs, err = parseVNIs(value)
	case key == OptionEncrypted:
		o.Encrypted = true
		o.Cipher, err = parseCipher(value)
	case key == OptionReserved:
		o.Reserved, err = parseReserved(value)
	case key == OptionMulticast:
		o.Multicast, err = parseBool(value)
	case key == OptionDefaultRoute:
		o.DefaultRoute, err = parseBool(value)
	case isVTEP:
		var v StaticVTEP
		v, err = parseVTEP(name, value)
		o.StaticVTEPs = append(o.StaticVTEPs, v)
	default:
		return fmt.Errorf("unknown driver option %q: valid are %s, %s, %s, %s, %s, %s and %s<name>",
			key, OptionMTU, OptionVNIs, OptionEncrypted, OptionMulticast, OptionDefaultRoute, OptionReserved, OptionVTEPPrefix)
	}
	if err != nil {
		return fmt.Errorf("option %s=%q: %w", key, value, err)
	}
	return nil
}

func parseBool(value string) (bool, error) {
	b, err := strconv.ParseBool(value)
	if err != nil {
		return false, errors.New(`want "true" or "false"`)
	}
	return b, nil
}

func parseMTU(value string) (int, error) {
	mtu, err := strconv.Atoi(value)
	// In Docker 0 means "the default".
	inRange := mtu >= encap.MinMTU4 && mtu <= encap.MaxMTU
	valid := mtu == 0 || inRange
	if err != nil || !valid {
		return 0, fmt.Errorf("want a number of bytes from %d to %d", encap.MinMTU4, encap.MaxMTU)
	}
	return mtu, nil
}

func parseVNIs(value string) ([]encap.VNI, error) {
	var vnis []encap.VNI
	for field := range strings.SplitSeq(value, ",") {
		n, err := strconv.ParseUint(field, 10, 32)
		if err != nil || n == 0 || n > uint64(encap.MaxVNI) {
			return nil, fmt.Errorf("want VXLAN IDs from 1 to %d, separated by commas", encap.MaxVNI)
		}
		if slices.Contains(vnis, encap.VNI(n)) {
			return nil, fmt.Errorf("VXLAN ID %d is given twice: each subnet needs its own", n)
		}
		vnis = append(vnis, encap.VNI(n))
	}
	return vnis, nil
}

func parseReserved(value string) (encap.Reserved, error) {
	switch value {
	case "drop":
		return encap.ReservedDrop, nil
	case "ignore":
		return encap.ReservedIgnore, nil
	}
	return 0, errors.New(`want "drop" (frames with reserved bits set are dropped, as Linux does) or "ignore" (RFC 7348)`)
}

// parseVTEP reads ADDR,learn or ADDR,ip=ADDR,mac=MAC.
func parseVTEP(name, value string) (StaticVTEP, error) {
	v := StaticVTEP{Name: name}
	if name == "" || len(name) > maxVTEPName {
		return v, fmt.Errorf("the VTEP needs a name of 1 to %d bytes: %s<name>", maxVTEPName, OptionVTEPPrefix)
	}
	form := errors.New("want ADDR,learn or ADDR,ip=ADDR,mac=MAC; the first ADDR may have a port, as in 192.0.2.20:8472")

	addr, rest, ok := strings.Cut(value, ",")
	if !ok {
		return v, form
	}
	var err error
	if v.VTEP, v.Port, err = parseVTEPAddr(addr); err != nil {
		return v, fmt.Errorf("address of the VTEP: %w", err)
	}
	if rest == "learn" {
		v.Learn = true
		return v, nil
	}

	for field := range strings.SplitSeq(rest, ",") {
		k, val, _ := strings.Cut(field, "=")
		switch {
		case k == "ip" && !v.Addr.IsValid():
			if v.Addr, err = parseUnicast(val); err != nil {
				return v, fmt.Errorf("ip: %w", err)
			}
		case k == "mac" && v.MAC == encap.MAC{}:
			if v.MAC, err = ParseUnicastMAC(val); err != nil {
				return v, fmt.Errorf("mac: %w", err)
			}
		default:
			return v, form
		}
	}
	if !v.Addr.IsValid() || v.MAC == (encap.MAC{}) {
		return v, form
	}
	return v, nil
}

// parseUnicast reads the address of a host.
func parseUnicast(s string) (netip.Addr, error) {
	a, err := netip.ParseAddr(s)
	if err != nil {
		return netip.Addr{}, fmt.Errorf("%q is not an IP address", s)
	}
	a = a.Unmap()
	if a.IsUnspecified() || a.IsMulticast() || a.Zone() != "" || a == netip.AddrFrom4([4]byte{255, 255, 255, 255}) {
		return netip.Addr{}, fmt.Errorf("%s is not a host address", s)
	}
	return a, nil
}

// ParseUnicastMAC reads the MAC address of an interface: six bytes, neither all zero
// nor a group address (IEEE 802 §8.2).
func ParseUnicastMAC(s string) (encap.MAC, error) {
	mac, err := encap.ParseMAC(s)
	if err != nil {
		return encap.MAC{}, err
	}
	if mac == (encap.MAC{}) || mac[0]&1 != 0 {
		return encap.MAC{}, fmt.Errorf("%s is not the MAC address of an interface", s)
	}
	return mac, nil
}

// checkEncrypted refuses options that need packets in clear text: VTEPs outside the
// cluster, which cannot decrypt, and options for VXLAN headers.
func (o *Options) checkEncrypted(driverOpts map[string]string) error {
	if !o.Encrypted {
		return nil
	}
	if len(o.StaticVTEPs) > 0 {
		return fmt.Errorf("options %s and %s%s exclude each other: a VTEP outside the cluster cannot decrypt packets: leave one of them out",
			OptionEncrypted, OptionVTEPPrefix, o.StaticVTEPs[0].Name)
	}
	if _, ok := driverOpts[OptionReserved]; ok {
		return fmt.Errorf("options %s and %s exclude each other: the packets of an encrypted network have no VXLAN header: leave one of them out",
			OptionEncrypted, OptionReserved)
	}
	return nil
}

// checkVTEPs refuses two VTEPs that contradict each other.
func (o *Options) checkVTEPs() error {
	behind := make(map[netip.Addr]string)
	learns := make(map[netip.Addr]string)
	byVTEP := make(map[netip.Addr]StaticVTEP)
	for _, v := range o.StaticVTEPs {
		if other, ok := byVTEP[v.VTEP]; ok && other.Port != v.Port {
			return fmt.Errorf("options %s%s and %s%s give %s different ports: write the same in both", OptionVTEPPrefix, other.Name, OptionVTEPPrefix, v.Name, v.VTEP)
		}
		byVTEP[v.VTEP] = v
		owner, key := behind, v.Addr
		if v.Learn {
			owner, key = learns, v.VTEP
		}
		if other, ok := owner[key]; ok {
			return fmt.Errorf("options %s%s and %s%s both contain %s: remove one", OptionVTEPPrefix, other, OptionVTEPPrefix, v.Name, key)
		}
		owner[key] = v.Name
	}
	return nil
}

// CheckSubnets returns an error unless the options fit a network with these subnets.
// The addresses behind static VTEPs must be in a subnet and must not be its gateway. If
// a subnet is IPv6, the MTU must be large enough for IPv6.
func (o *Options) CheckSubnets(subnets []Subnet) error {
	for _, s := range subnets {
		if s.Prefix.Addr().Is6() && o.MTU != 0 && o.MTU < encap.MinMTU6 {
			return fmt.Errorf("option %s=%d: subnet %s is IPv6, which needs at least %d bytes", OptionMTU, o.MTU, s.Prefix, encap.MinMTU6)
		}
	}
	for _, v := range o.StaticVTEPs {
		if v.Learn {
			continue
		}
		i := slices.IndexFunc(subnets, func(s Subnet) bool { return s.Prefix.Contains(v.Addr) })
		if i < 0 {
			return fmt.Errorf("option %s%s: %s is in no subnet of the network", OptionVTEPPrefix, v.Name, v.Addr)
		}
		if subnets[i].Gateway == v.Addr {
			return fmt.Errorf("option %s%s: %s is the gateway of %s: choose another address", OptionVTEPPrefix, v.Name, v.Addr, subnets[i].Prefix)
		}
	}
	return nil
}
