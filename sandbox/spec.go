package sandbox

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/internal/model"
)

// The specification of a sandbox.
//
//nolint:revive // package model describes them
type (
	Spec      = model.Spec
	Interface = model.Interface
	HostEntry = model.HostEntry
)

// A Command is the command of a sandbox.
type Command struct {
	Args []string // Args[0] is looked up in PATH
	// Env is added to the environment of the calling process and takes precedence.
	Env []string
	Dir string // empty: the caller's
	// Nil means the caller's file. The init inherits the files, so no goroutine copies
	// data.
	Stdin, Stdout, Stderr *os.File
}

// Limits of a Spec. A descriptor message carries 253 descriptors at most
// (SCM_MAX_FD, include/net/scm.h).
const (
	maxDevices     = 64
	maxDescriptors = 253
	maxQueues      = maxDescriptors - resolverSockets - 2 // for the command's pidfd and the extra descriptor of a devicesMessage
	maxDeviceName  = 15                                   // IFNAMSIZ - 1
	maxHostname    = 64                                   // __NEW_UTS_LEN
	maxToken       = 256                                  // bytes
	idLen          = 64
	minMTU         = 68 // RFC 791
	maxMTU         = 65535
)

// prepareSpec validates a spec from the node and adapts its queues to the limits of a
// sandbox.
func prepareSpec(s *Spec) error {
	s.Interfaces = fitQueues(s.Interfaces)
	return validateSpec(s)
}

// fitQueues returns the interfaces with at most as many queues as a sandbox can have.
// Nodes request one for each of their cores.
func fitQueues(ifs []Interface) []Interface {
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

func validateSpec(s *Spec) error {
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
	if len(id) != idLen || strings.Trim(id, "0123456789abcdef") != "" {
		return fmt.Errorf("sandbox ID %q is not %d hexadecimal digits", id, idLen)
	}
	return nil
}

func validateInterfaces(ifs []Interface) error {
	if len(ifs) > maxDevices {
		return fmt.Errorf("%d interfaces: a sandbox has at most %d", len(ifs), maxDevices)
	}
	names := make(map[string]bool, len(ifs))
	queues := 0
	for i := range ifs {
		in := &ifs[i]
		if err := validateInterface(in); err != nil {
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

func validateInterface(in *Interface) error {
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
	for _, p := range slices.Concat(in.Addrs, in.Routes) {
		if !p.IsValid() {
			return errors.New("an address or route is missing or malformed")
		}
	}
	return nil
}

// checkDevices returns an error with the remedy if an interface needs a TUN device and
// there is none.
func checkDevices(s *Spec) error {
	if len(s.Interfaces) > 0 && !hasVeth(s) {
		return checkTUN(tunPath)
	}
	return nil
}

// hasVeth reports whether the interfaces are veth pairs. All are of the same kind.
func hasVeth(s *Spec) bool {
	return slices.ContainsFunc(s.Interfaces, func(in Interface) bool { return in.Veth })
}

func hasIPv6Interface(s *Spec) bool {
	return slices.ContainsFunc(s.Interfaces, func(in Interface) bool { return hasIPv6Addr(&in) })
}

func hasIPv6Addr(in *Interface) bool {
	for _, p := range in.Addrs {
		if p.Addr().Is6() {
			return true
		}
	}
	return false
}
