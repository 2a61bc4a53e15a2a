package dockerfields

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"
)

// BridgePrefix begins the options of Docker's bridge driver.
const BridgePrefix = "com.docker.network.bridge."

const (
	dockerPrefix      = "com.docker.network."
	optionMTU         = dockerPrefix + "driver.mtu"
	optionHostBinding = BridgePrefix + "host_binding_ipv4"
)

// HostBinding returns the address that a bridge's options give to published ports without one, or the zero Addr.
func HostBinding(driverOpts map[string]string) (netip.Addr, error) {
	text, isSet := driverOpts[optionHostBinding]
	addr, err := netip.ParseAddr(text)
	if isSet && err != nil {
		return addr, fmt.Errorf("option %s=%s: want an IP address such as 127.0.0.1", optionHostBinding, text)
	}
	return addr.Unmap(), nil
}

// CheckBridge refuses the options of Docker's bridge driver that would close a network in a way that ovnd cannot. It
// returns Docker's options that have no effect.
func CheckBridge(driverOpts map[string]string, internal bool) (ignored []string, err error) {
	_, err = HostBinding(driverOpts)
	errs := []error{err}
	for _, name := range slices.Sorted(maps.Keys(driverOpts)) {
		switch holds, obstacle := bridgeOption(name, driverOpts[name], internal); {
		case obstacle != "":
			errs = append(errs, fmt.Errorf("option %s=%s is not supported: %s", name, driverOpts[name], obstacle))
		case !holds && strings.HasPrefix(name, dockerPrefix):
			ignored = append(ignored, name)
		}
	}
	return ignored, errors.Join(errs...)
}

// bridgeOption reports whether a network is as an option asks. If that matters, obstacle says why it is not.
func bridgeOption(name, value string, internal bool) (holds bool, obstacle string) {
	const useInternal = "a network that is not internal always leads to the outside. Make it internal, or give its containers the label ovnd.egress"
	isOn, invalid := strconv.ParseBool(value)
	switch name {
	case optionMTU, optionHostBinding:
		return true, ""
	case BridgePrefix + "enable_icc":
		holds, obstacle = isOn, "the containers of a network always reach each other. To separate them, give each a network of its own"
	case BridgePrefix + "enable_ip_masquerade":
		holds, obstacle = isOn || internal, useInternal
	case BridgePrefix + "inhibit_ipv4":
		holds, obstacle = !isOn && invalid == nil || internal, useInternal
	case BridgePrefix + "gateway_mode_ipv4", BridgePrefix + "gateway_mode_ipv6":
		holds = value == "nat" || value == "nat-unprotected" || internal
		obstacle = "the gateway always uses NAT, and published ports open on the machine. Leave the option out, or make the network internal"
	case dockerPrefix + "host_ipv4", dockerPrefix + "host_ipv6":
		holds, obstacle = internal, "the machine's routes choose the source address of outbound traffic. Leave the option out"
	}
	if holds {
		return true, ""
	}
	return false, obstacle
}
