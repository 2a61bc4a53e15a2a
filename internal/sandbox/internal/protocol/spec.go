package protocol

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/internal/model"
)

// Limits of a Spec. A descriptor message carries 253 descriptors at most
// (SCM_MAX_FD, include/net/scm.h).
const (
	maxDevices     = 64
	MaxDescriptors = 253
	maxQueues      = MaxDescriptors - ResolverSockets - 2 // for the command's pidfd and the extra descriptor of a devicesMessage
	maxDeviceName  = 15                                   // IFNAMSIZ - 1
	maxHostname    = 64                                   // __NEW_UTS_LEN
	MaxToken       = 256                                  // bytes
	IDLen          = 64
	minMTU         = 68 // RFC 791
	maxMTU         = 65535
)

// PrepareSpec validates a spec from the node and adapts its queues to the limits of a
// sandbox.
func PrepareSpec(s *model.Spec) error {
	s.Interfaces = fitQueues(s.Interfaces)
	return validateSpec(s)
}

// fitQueues returns the interfaces with at most as many queues as a sandbox can have.
// Nodes request one for each of their cores.
func fitQueues(ifs []model.Interface) []model.Interface {
	ifs = slices.Clone(ifs)
	total, most := 0, 0
	for _, in := range ifs {
		total += in.Queues
		most = max(most, in.Queues)
	}
	for ; total > maxQueues && most > 1; most-- {
		for i := range ifs {
			if ifs[i].Queues == most {
				ifs[i].Queues--
				total--
			}
		}
	}
	return ifs
}

func validateSpec(s *model.Spec) error {
	if err := validateID(s.ID); err != nil {
		return err
	}
	if len(model.Hostname(s)) > maxHostname {
		return fmt.Errorf("hostname %q is longer than %d bytes: choose a shorter --hostname", model.Hostname(s), maxHostname)
	}
	if s.NodeSocket == "" || s.Token == "" {
		return errors.New("sandbox: spec without node socket or token")
	}
	return validateInterfaces(s.Interfaces)
}

func validateID(id string) error {
	if len(id) != IDLen || strings.Trim(id, "0123456789abcdef") != "" {
		return fmt.Errorf("sandbox ID %q is not %d hexadecimal digits", id, IDLen)
	}
	return nil
}

func validateInterfaces(ifs []model.Interface) error {
	if len(ifs) > maxDevices {
		return fmt.Errorf("%d interfaces: a sandbox has at most %d", len(ifs), maxDevices)
	}
	names := make(map[string]bool, len(ifs))
	queues := 0
	for i := range ifs {
		in := &ifs[i]
		if err := ValidateInterface(in); err != nil {
			return fmt.Errorf("interface %q: %w", in.Name, err)
		}
		if names[in.Name] {
			return fmt.Errorf("interface %q is there twice", in.Name)
		}
		names[in.Name] = true
		queues += in.Queues
	}
	if queues > maxQueues {
		return fmt.Errorf("%d queues: a sandbox has at most %d", queues, maxQueues)
	}
	return nil
}

// ValidateInterface returns an error if no device can be created for in.
func ValidateInterface(in *model.Interface) error {
	if in.Name == "" || len(in.Name) > maxDeviceName || strings.ContainsAny(in.Name, "/% \t\n") ||
		in.Name == "." || in.Name == ".." || in.Name == "lo" {
		return errors.New("not a name for a network device")
	}
	if in.MTU < minMTU || in.MTU > maxMTU {
		return fmt.Errorf("MTU %d is not in %d to %d", in.MTU, minMTU, maxMTU)
	}
	if in.Veth && in.Queues != 1 {
		return fmt.Errorf("%d queues: a veth pair has one", in.Queues)
	}
	if in.Queues < 1 || in.Queues > maxQueues {
		return fmt.Errorf("%d queues are not in 1 to %d", in.Queues, maxQueues)
	}
	for _, p := range slices.Concat(in.Addrs, in.Routes, in.Routes6) {
		if !p.IsValid() {
			return errors.New("an address or route is missing or malformed")
		}
	}
	return nil
}

// HasVeth reports whether the interfaces are veth pairs. All are of the same kind.
func HasVeth(s *model.Spec) bool {
	return slices.ContainsFunc(s.Interfaces, func(in model.Interface) bool { return in.Veth })
}

// HasOwnNetwork reports whether the sandbox gets its own network namespace.
func HasOwnNetwork(s *model.Spec) bool { return !s.HostNetwork && s.JoinNetwork == 0 }
